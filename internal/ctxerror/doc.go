// Package ctxerror keeps the cancellation and deadline errors of the server's internal contexts
// from reaching etcd clients. An etcd client retries a request after such an error, so it could
// apply a write twice.
package ctxerror
