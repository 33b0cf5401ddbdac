package pebbleutil

import _ "unsafe" // for go:linkname

// bufferCounters returns how many bytes Pebble's own allocator (its internal package "manual") has
// in use. The array has one counter for each kind of allocation, such as memtables or block cache
// data.
//
//go:linkname bufferCounters github.com/cockroachdb/pebble/v2/internal/manual.GetMetrics
func bufferCounters() [5]struct{ inUse uint64 }

// BufferBytes returns the size of all memtables and block caches of the process. Pebble allocates
// them with malloc, or on the Go heap in a build without cgo.
func BufferBytes() (sum uint64) {
	for _, c := range bufferCounters() {
		sum += c.inUse
	}
	return sum
}

// MemtableBytes returns the size of all memtables of the process, including the spare ones.
func MemtableBytes() uint64 {
	const memtables = 4 // Pebble's manual.MemTable
	return bufferCounters()[memtables].inUse
}
