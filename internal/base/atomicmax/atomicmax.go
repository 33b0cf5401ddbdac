// Package atomicmax raises atomic integers, which package sync/atomic cannot do.
package atomicmax

// Int is an atomic integer, such as *atomic.Int64.
type Int[T int64 | uint64] interface {
	Load() T
	CompareAndSwap(old, next T) bool
}

// Raise atomically sets n to the maximum of n and to.
func Raise[T int64 | uint64](n Int[T], to T) {
	for old := n.Load(); old < to && !n.CompareAndSwap(old, to); {
		old = n.Load()
	}
}
