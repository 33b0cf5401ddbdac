//go:build !cgo

package main

// storeInHeap is true without cgo, where Pebble allocates caches and memtables on the Go heap.
const storeInHeap = true
