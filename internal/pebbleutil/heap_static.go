//go:build !cgo

package pebbleutil

// InHeap is true without cgo, where Pebble allocates caches and memtables on the Go heap.
const InHeap = true
