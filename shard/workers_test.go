package shard

import (
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWorkerPoolRunsAllTasksWithinConcurrencyLimit(t *testing.T) {
	w := NewWorkers(3)
	var running, most, ran atomic.Int64
	var wg sync.WaitGroup
	block := make(chan struct{})
	for range 50 {
		wg.Add(1)
		w.Go(func() {
			defer wg.Done()
			n := running.Add(1)
			for m := most.Load(); n > m && !most.CompareAndSwap(m, n); m = most.Load() {
			}
			<-block
			running.Add(-1)
			ran.Add(1)
		})
	}
	close(block)
	wg.Wait()
	require.Equal(t, int64(50), ran.Load())
	require.LessOrEqual(t, most.Load(), int64(3))
}
