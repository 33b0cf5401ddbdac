//go:build cgo

package main

// storeInHeap is false with cgo, where Pebble allocates caches and memtables outside the Go heap.
const storeInHeap = false
