package shard

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/shard/coordinator"
)

// competingLoad runs clients on eight shards whose commits take one round trip of virtual time. The
// first digit of a key selects its shard. The result has the sorted latencies in round trips.
func competingLoad(t *testing.T, members int, roundTrip time.Duration, choose func(*rand.Rand) []string) (took []float64) {
	c := startShards(t, members, "1", "2", "3", "4", "5", "6", "7")
	for i, r := range c.shards {
		g := groupOf(r)
		g.do(func() { g.mu.delay = roundTrip + time.Duration(i)*roundTrip/1000 })
	}
	var mu sync.Mutex
	var clients sync.WaitGroup
	for client := range uint64(100) {
		rng := rand.New(rand.NewPCG(1, client))
		clients.Go(func() {
			for range 20 {
				time.Sleep(time.Duration(rng.Int64N(int64(roundTrip))))
				keys, began := choose(rng), time.Now()
				a := <-c.call(putKeys(keys...))
				assert.NoError(t, a.err)
				mu.Lock()
				took = append(took, float64(time.Since(began))/float64(roundTrip))
				mu.Unlock()
			}
		})
	}
	clients.Wait()
	requireNothingWaits(t, c.shards...)
	slices.Sort(took)
	return took
}

// requireNothingWaits checks that no queue, latch or admission is left over.
func requireNothingWaits(t *testing.T, shards ...*Replica) {
	for _, r := range shards {
		owner := r.tenure.Load()
		release, err := owner.Exclude(t.Context(), owner.Served())
		require.NoError(t, err)
		release()
		require.NoError(t, owner.pipeline.Drain(t.Context()))
	}
}

// someOf chooses n of the given number of keys, which are spread evenly over the shards.
func someOf(rng *rand.Rand, n, keys int) (chosen []string) {
	for len(chosen) < n {
		i := rng.IntN(keys)
		if key := fmt.Sprint(i*8/keys, "/", i); !slices.Contains(chosen, key) {
			chosen = append(chosen, key)
		}
	}
	return chosen
}

func TestCompetingTransactionsTakeFewRoundTrips(t *testing.T) {
	for _, c := range []struct {
		name string
		// maxP90 is for one owner and for two. Messages between members take no time.
		maxP90 [2]float64
		choose func(*rand.Rand) []string
	}{
		{"a hot key in the first shard", [2]float64{3, 4}, func(r *rand.Rand) []string { return append(someOf(r, 1, 5000), "0") }},
		{"a hot key in the last shard", [2]float64{3, 4}, func(r *rand.Rand) []string { return append(someOf(r, 1, 5000), "7z") }},
		{"two of 5000 keys", [2]float64{3, 3}, func(r *rand.Rand) []string { return someOf(r, 2, 5000) }},
		{"two of 100 keys", [2]float64{6, 6}, func(r *rand.Rand) []string { return someOf(r, 2, 100) }},
		{"two of ten keys", [2]float64{4, 6}, func(r *rand.Rand) []string { return someOf(r, 2, 10) }},
		{"one or two of ten keys", [2]float64{6, 7}, func(r *rand.Rand) []string { return someOf(r, 1+r.IntN(2), 10) }},
	} {
		for i, limit := range c.maxP90 {
			t.Run(fmt.Sprintf("%s, owners=%d", c.name, i+1), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					took := competingLoad(t, i+1, 300*time.Millisecond, c.choose)
					p90 := took[len(took)*9/10]
					t.Logf("p90: %.1f round trips", p90)
					require.LessOrEqual(t, p90, limit)
				})
			})
		}
	}
}

func TestKeyThatStaysLatchedBlocksOnlyTheTransactionsThatNeedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		left, right, c := twoShards(t, "m")
		answers, release := c.queueBehindTxn("hot", putKeys("hot", "x"), putKeys("a", "x"), putKeys("a", "y"))
		await(t, answers[1])
		await(t, answers[2])
		require.Empty(t, answers[0])
		release()
		require.EqualValues(t, 4, await(t, answers[0]).Revision)
		requireNothingWaits(t, left, right)
	})
}

func TestCanceledTransactionsLeaveTheirQueueAndReleaseTheirLatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		left, right, c := twoShards(t, "m")
		_, release := c.queueBehindTxn("z")
		ctx, cancel := context.WithCancel(t.Context())
		var canceled []<-chan answer
		for _, req := range []*Request{putKeys("a", "z"), putKeys("b", "z")} {
			req.Ctx = ctx
			canceled = append(canceled, c.call(req))
		}
		waiting := c.call(putKeys("a", "y"))
		cancel()
		for _, a := range canceled {
			require.ErrorIs(t, (<-a).err, context.Canceled)
		}
		require.EqualValues(t, 2, await(t, waiting).Revision)
		release()
		requireNothingWaits(t, left, right)
	})
}

func TestLostShardFailsOnlyTheQueuedTransactionsThatNeedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startShards(t, 2, "m", "t")
		groupOf(c.shards[2]).lead(nil)
		synctest.Wait()
		answers, release := c.queueBehind("hot", putKeys("hot", "x"), putKeys("hot", "n"), putKeys("hot", "y"))
		release()
		require.ErrorIs(t, (<-answers[0]).err, coordinator.ErrRetry)
		require.EqualValues(t, 2, await(t, answers[1]).Revision)
		require.ErrorIs(t, (<-answers[2]).err, coordinator.ErrRetry)
		requireNothingWaits(t, c.shards[:2]...)
	})
}

func withTimeout(t *testing.T, timeout time.Duration, req *Request) *Request {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	req.Ctx = ctx
	return req
}

func TestCanceledTransactionDoesNotTieFreeKeysToALatchedKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		left, right, c := twoShards(t, "m")
		answers, release := c.queueBehindTxn("hot",
			withTimeout(t, time.Second/2, putKeys("hot", "x")), putKeys("hot", "x"), putKeys("a", "x"))
		require.ErrorIs(t, (<-answers[0]).err, context.DeadlineExceeded)
		await(t, c.call(withTimeout(t, time.Minute, putReq("a", "v"))))
		await(t, answers[2])
		release()
		await(t, answers[1])
		requireNothingWaits(t, left, right)
	})
}

// stallFirstShard starts four shards, and leaves a Prepare in the first shard uncommitted although
// that shard appears to have quorum. The keys from "n" on are in the two unaffected shards.
func stallFirstShard(t *testing.T) (c *shardSet, resume func()) {
	c = startShards(t, 2, "k", "n", "t")
	g := groupOf(c.shards[0])
	g.do(func() { g.mu.hold = true })
	c.call(putKeys("a", "k"))
	synctest.Wait()
	return c, g.commitAll
}

func TestStalledShardDoesNotBlockTheTransactionsOfOtherShards(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, resume := stallFirstShard(t)
		first := c.call(putKeys("b", "n"))
		await(t, c.call(withTimeout(t, 2*time.Second, putKeys("o", "x"))))
		second := c.call(putKeys("c", "p"))
		await(t, c.call(withTimeout(t, time.Millisecond, putKeys("q", "y"))))
		resume()
		await(t, first)
		await(t, second)
		requireNothingWaits(t, c.shards...)
	})
}

func TestEachRequestOfACanceledGroupGetsItsOwnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, resume := stallFirstShard(t)
		ctx, cancel := context.WithCancel(t.Context())
		canceled := putKeys("hot", "y")
		canceled.Ctx = ctx
		answers, release := c.queueBehind("hot", withTimeout(t, time.Second, putKeys("hot", "x")), canceled)
		release()
		synctest.Wait()
		cancel()
		require.ErrorIs(t, (<-answers[0]).err, context.DeadlineExceeded)
		require.ErrorIs(t, (<-answers[1]).err, context.Canceled)
		resume()
		requireNothingWaits(t, c.shards...)
	})
}

func TestLargeValueInBranchThatIsNotTakenDoesNotPreventGrouping(t *testing.T) {
	for members := 1; members <= 2; members++ {
		synctest.Test(t, func(t *testing.T) {
			c := startShards(t, members, "m")
			large := putKeys("a", "z")
			large.Txn.Success[1].GetRequestPut().Value = make([]byte, 300<<10)
			await(t, c.call(large))
			req := putKeys("a", "y")
			req.Txn.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("z")}}}}
			// This client does not handle coordinator.ErrLarge.
			require.True(t, await(t, c.call(req)).Txn.Succeeded)
		})
	}
}
