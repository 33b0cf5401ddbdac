// Package gateway translates JSON over HTTP into gRPC calls, for etcd's services and kvd's admin
// services, including streams and WebSockets. Each member runs a gateway in front of itself, and
// so does kvd proxy. kvctl console runs one in front of the cluster that it is connected to.
//
// # Guarantees
//
// The gateway makes no decisions: the server behind the connection decides who may call and what is
// returned. Each JSON value has a size limit, and no more than that limit is ever held in memory.
package gateway
