// Package reqctx carries the properties of a request that etcd's messages have no field for, in its
// context or its gRPC metadata. It also keeps the errors of internal contexts from reaching
// clients.
package reqctx
