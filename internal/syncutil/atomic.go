package syncutil

// AtomicInt is an atomic integer, such as *atomic.Int64.
type AtomicInt[T int64 | uint64] interface {
	Load() T
	CompareAndSwap(old, next T) bool
}

// RaiseAtomic atomically sets n to the maximum of n and to.
func RaiseAtomic[T int64 | uint64](n AtomicInt[T], to T) {
	for old := n.Load(); old < to && !n.CompareAndSwap(old, to); {
		old = n.Load()
	}
}
