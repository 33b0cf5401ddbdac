//go:build cgo

package pebbleutil

// InHeap is false with cgo, where Pebble allocates caches and memtables outside the Go heap.
const InHeap = false
