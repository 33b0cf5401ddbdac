// Package check implements etcd's validation of KV requests: the conditions that a request must
// meet regardless of the store's state. Error codes and texts are those of etcd's package rpctypes,
// because clients compare them.
//
// The functions are pure and accept any input. Their cost is linear in the size of the request,
// times a logarithm for finding overlapping puts and deletes.
package check
