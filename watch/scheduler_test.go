package watch

import (
	"bytes"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

// schedulerGoroutines counts the workers in the caller's synctest bubble.
func schedulerGoroutines() (n int) {
	stacks := make([]byte, 16<<20)
	for stack := range bytes.SplitSeq(stacks[:runtime.Stack(stacks, true)], []byte("\n\n")) {
		if bytes.Contains(stack, []byte("synctest bubble")) && bytes.Contains(stack, []byte("(*scheduler).work(")) {
			n++
		}
	}
	return n
}

func TestSchedulerStartsWorkersOnDemandAndKeepsOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const limit = 8
		s := newScheduler(limit)
		defer s.close()
		synctest.Wait()
		require.Zero(t, schedulerGoroutines())
		for range 2 {
			var begun atomic.Int64
			release := make(chan struct{})
			for range 2 * limit {
				s.newTask(func() {
					begun.Add(1)
					<-release
				}).wake()
			}
			synctest.Wait()
			concurrent := begun.Load()
			close(release)
			synctest.Wait()
			require.EqualValues(t, limit, concurrent)
			require.EqualValues(t, 2*limit, begun.Load())
			require.Equal(t, 1, schedulerGoroutines())
		}
	})
}
