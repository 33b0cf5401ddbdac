package syncutil

import (
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func TestPoolOverlapsBlockedTasksUpToItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, release := NewWorkerPool(3), make(chan struct{})
		var begun atomic.Int64
		for range 10 {
			p.Go(func() {
				begun.Add(1)
				<-release
			})
		}
		synctest.Wait()
		require.EqualValues(t, 3, begun.Load())
		close(release)
		synctest.Wait()
		require.EqualValues(t, 10, begun.Load())
		require.Zero(t, p.mu.running)
	})
}

func TestEachOverlapsBlockedCallsAndWaitsForAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		var sum atomic.Int64
		var returned atomic.Bool
		go func() {
			ParallelEach([]int64{1, 2, 4, 8}, NewWorkerPool(8).Go, func(n int64) {
				sum.Add(n)
				<-release
			})
			returned.Store(true)
		}()
		synctest.Wait()
		require.EqualValues(t, 15, sum.Load())
		for range 4 {
			require.False(t, returned.Load())
			release <- struct{}{}
			synctest.Wait()
		}
		require.True(t, returned.Load())
		require.EqualValues(t, 15, sum.Load())
	})
}

func TestEachDoesNotWaitForHelpersThatHaveNotBegun(t *testing.T) {
	var late []func()
	var got []int
	ParallelEach([]int{1, 2, 3}, func(f func()) { late = append(late, f) }, func(n int) { got = append(got, n) })
	require.Len(t, late, 1)
	late[0]()
	require.Equal(t, []int{1, 2, 3}, got)
}
