// Package erasuretrailer carries the reason why a defragmentation has not erased discarded history.
// etcd's response has no field for it, so it is sent as a gRPC trailer.
package erasuretrailer
