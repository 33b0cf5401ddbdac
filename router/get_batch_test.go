package router

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/shard"
)

// batchWorld has one shard, which member 1 owns, and one key.
type batchWorld struct {
	*world
	follower *fakeMember
	fenced   atomic.Bool
	// confirmations counts the batches that the owner has received.
	confirmations atomic.Int64
}

func runBatchWorld(t *testing.T, run func(*testing.T, *batchWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &batchWorld{}
		w.world = newWorldWith(t, 2, func(c *Config) {
			c.Quarantined, c.AuthOff = func(uint64) bool { return w.fenced.Load() }, func() bool { return false }
		})
		w.follower = w.member(2)
		w.shards[100].fail = func(_ uint64, req *shard.Request) error {
			if req.Confirm {
				w.confirmations.Add(1)
			}
			return nil
		}
		w.write(1)
		w.getInTurn(1 + batchPause)
		run(t, w)
	})
}

func (w *world) write(size int) {
	_, err := w.member(1).router.Put(w.t.Context(), &pb.PutRequest{Key: []byte("k"), Value: make([]byte, size)})
	require.NoError(w.t, err)
}

func (w *batchWorld) getAs(auth uint64) {
	resp, err := w.follower.router.Range(context.WithValue(w.t.Context(), forwardedAuth{}, auth), &pb.RangeRequest{Key: []byte("k")})
	if assert.NoError(w.t, err) && assert.Len(w.t, resp.Kvs, 1) {
		assert.Equal(w.t, w.rev, resp.Kvs[0].ModRevision)
		assert.Equal(w.t, w.rev, resp.Header.Revision)
	}
}

func (w *batchWorld) getInTurn(n int) {
	for range n {
		w.getAs(0)
	}
}

// burst sends batchFrom gets, and then one with each auth version, before the owner responds. It
// returns the number of confirmations, and of gets that the follower has served.
func (w *batchWorld) burst(versions ...uint64) [2]int {
	before := w.follower.router.Ranges().FollowerGets
	hold := make(chan struct{})
	w.edit(100, func(s *fakeShard) { s.hold = hold })
	var gets sync.WaitGroup
	for _, auth := range append(make([]uint64, batchFrom), versions...) {
		gets.Go(func() { w.getAs(auth) })
		synctest.Wait()
	}
	time.Sleep(maxBatchDelay)
	synctest.Wait()
	confirmations := w.confirmations.Swap(0)
	close(hold)
	gets.Wait()
	return [2]int{int(confirmations), int(w.follower.router.Ranges().FollowerGets - before)}
}

func TestConcurrentGetsShareConfirmation(t *testing.T) {
	runBatchWorld(t, func(t *testing.T, w *batchWorld) {
		require.Equal(t, [2]int{0, 0}, w.burst(0), "a batch of one get is forwarded")
		require.Equal(t, [2]int{1, 3}, w.burst(0, 0, 0))
		require.Equal(t, [2]int{2, 4}, w.burst(1, 1, 2, 2), "a batch has one auth version")
		require.Equal(t, [2]int{2, maxBatchGets + 2}, w.burst(make([]uint64, maxBatchGets+2)...))
		w.write(1)
		w.getInTurn(1)
		require.Equal(t, [2]int{0, 0}, w.burst(0, 0, 0), "a write pauses the batches")
	})
}

func TestFailedBatchIsForwardedAndPausesBatches(t *testing.T) {
	for name, spoil := range map[string]func(*batchWorld){
		"stale replica":  func(w *batchWorld) { w.follower.staleCopies = true },
		"fenced replica": func(w *batchWorld) { w.fenced.Store(true) },
		"large value":    func(w *batchWorld) { w.write(inlineReply + 1) },
		"split":          func(w *batchWorld) { w.split("a") },
	} {
		t.Run(name, func(t *testing.T) {
			runBatchWorld(t, func(t *testing.T, w *batchWorld) {
				spoil(w)
				require.Equal(t, [2]int{1, 0}, w.burst(0, 0, 0))
				require.Greater(t, w.follower.router.shardClient.batcher(100).mu.pause, 2*batchPause)
			})
		})
	}
}

func TestPauseAfterFailedBatchesIsLimited(t *testing.T) {
	runBatchWorld(t, func(t *testing.T, w *batchWorld) {
		w.follower.staleCopies = true
		w.burst(make([]uint64, 1000)...)
		require.LessOrEqual(t, w.follower.router.shardClient.batcher(100).mu.pause, maxBatchPause)
	})
}
