package workers

import (
	"sync"
	"sync/atomic"
)

// Each calls fn for all items, and returns when all calls have returned. The caller's goroutine
// makes calls itself, and uses start to get help. It never waits for a helper that has not begun,
// so start may be the Go method of a busy Pool, even of the one that runs the caller.
func Each[T any](items []T, start func(func()), fn func(T)) {
	if len(items) <= 1 {
		for _, item := range items {
			fn(item)
		}
		return
	}
	var taken atomic.Int64
	var unfinished sync.WaitGroup
	unfinished.Add(len(items))
	var work func()
	work = func() {
		n := int(taken.Add(1))
		if n < len(items) {
			start(work)
		}
		for ; n <= len(items); n = int(taken.Add(1)) {
			fn(items[n-1])
			unfinished.Done()
		}
	}
	work()
	unfinished.Wait()
}
