// Package syncutil adds to packages sync and sync/atomic: a bounded pool of goroutines
// ([WorkerPool]), a wakeup that never blocks the caller ([Wake]), and an atomic maximum
// ([RaiseAtomic]).
package syncutil
