package lease

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Each step of a revocation fails in turn, either before or after it takes effect. In every case
// the keys are deleted once, and then the record.
func TestRevocationResumesAfterFailureOfAnyStep(t *testing.T) {
	for _, step := range []string{"inspect", "fence", "txn", "drop"} {
		for _, after := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s/after=%v", step, after), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					f := newFake(t, "c")
					_, err := f.m.Grant(t.Context(), 7, 60)
					require.NoError(t, err)
					f.attach(7, "a", "d")
					failures := 0
					breaks := func(s string) error {
						if s == step && failures < 3 {
							failures++
							return errLost
						}
						return nil
					}
					if after {
						f.lose = breaks
					} else {
						f.fail = breaks
					}
					f.withLock(func() { f.records[7].Revoking = true })
					Shards{f.m}.Revoke(7)
					synctest.Wait()
					// Allow for the retry backoff, which grows to one second.
					time.Sleep(10 * time.Second)
					synctest.Wait()
					// A step that took effect is not repeated, although its response was lost.
					if after && (step == "txn" || step == "drop") {
						require.Equal(t, 1, failures)
					} else {
						require.Equal(t, 3, failures)
					}
					require.Empty(t, f.records)
					require.Empty(t, f.attached)
					require.Equal(t, int64(2), f.revision, "all keys went in one revision")
					if !after || step != "txn" {
						require.Equal(t, int64(2), f.deleted)
					}
				})
			})
		}
	}
}

// A key that is attached to another lease during the revocation is not deleted.
func TestRevocationKeepsKeysMovedToAnotherLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		for _, id := range []int64{7, 8} {
			_, err := f.m.Grant(t.Context(), id, 60)
			require.NoError(t, err)
		}
		f.attach(7, "a", "b")
		f.gate = make(chan struct{})
		f.withLock(func() { f.records[7].Revoking = true })
		Shards{f.m}.Revoke(7)
		synctest.Wait()
		f.attach(8, "b")
		close(f.gate)
		synctest.Wait()
		require.Equal(t, [][]string{{"a"}}, f.txns)
		require.Len(t, f.attached, 1)
		require.Len(t, f.records, 1)
	})
}

// A late call of Shards.Revoke must not delete a lease that is not marked as being revoked, such as
// a new lease with the same ID.
func TestStaleRevokeNotificationDoesNotDeleteActiveLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		_, err := f.m.Grant(t.Context(), 7, 60)
		require.NoError(t, err)
		f.attach(7, "a")
		Shards{f.m}.Revoke(7)
		Shards{f.m}.Revoke(9)
		synctest.Wait()
		require.Len(t, f.records, 1)
		require.Len(t, f.attached, 1)
		require.Empty(t, f.txns)
	})
}

// At most maxWorkers leases are revoked at a time. Each lease is revoked exactly once, even if
// Shards.Revoke is called twice for it.
func TestConcurrentRevocationsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		const many = 500
		f.gate = make(chan struct{})
		for id := range int64(many) {
			_, err := f.m.Grant(t.Context(), id+1, 60)
			require.NoError(t, err)
			f.attach(id+1, fmt.Sprintf("k%03d", id))
			f.withLock(func() { f.records[id+1].Revoking = true })
		}
		for range 2 {
			for id := range int64(many) {
				Shards{f.m}.Revoke(id + 1)
			}
		}
		synctest.Wait()
		f.withLock(func() { require.Equal(t, maxWorkers, f.working) })
		close(f.gate)
		synctest.Wait()
		require.Equal(t, maxWorkers, f.most)
		require.Len(t, f.txns, many)
		require.Empty(t, f.records)
		require.Zero(t, f.m.mu.workers)
		require.Empty(t, f.m.mu.ending)
	})
}

// Close stops retrying failed revocations. In a real cluster, the next owners of the lease records
// resume them.
func TestCloseStopsRevocationWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.fail = func(string) error { return errors.New("nobody is there") }
		for id := range int64(100) {
			Shards{f.m}.Revoke(id + 1)
		}
		synctest.Wait()
		f.m.Close()
		asked := len(f.steps)
		Shards{f.m}.Revoke(200)
		time.Sleep(time.Minute)
		synctest.Wait()
		require.Len(t, f.steps, asked)
	})
}

// If the record no longer exists, the revocation is complete, however often it is repeated.
func TestRevocationOfMissingLeaseSucceeds(t *testing.T) {
	f := newFake(t)
	require.NoError(t, f.m.end(t.Context(), &revocation{id: 7}))
	require.NoError(t, f.m.end(t.Context(), &revocation{id: 7}))
	_, err := f.m.Describe(t.Context(), 7)
	require.ErrorIs(t, err, rpctypes.ErrGRPCLeaseNotFound)
}

// markedLease grants lease 7, attaches n keys on both sides of "k5", and marks the lease as being
// revoked.
func markedLease(t *testing.T, f *fakeRouter, n int) {
	_, err := f.m.Grant(t.Context(), 7, 60)
	require.NoError(t, err)
	for i := range n {
		f.attach(7, fmt.Sprintf("k%d%05d", i%10, i))
	}
	f.withLock(func() {
		f.records[7].Revoking = true
		f.records[7].Spans = []*kvdpb.LeaseSpan{{Start: keyspace.Users().Start, End: keyspace.Users().End}}
	})
}

func TestLeaseWithManyKeysIsDeletedByKeyRange(t *testing.T) {
	f := newFake(t, "k5")
	f.page = maxNamedKeys + 1
	markedLease(t, f, 5*maxNamedKeys)
	f.attached[string(keyspace.User([]byte("k3")))] = 8
	require.NoError(t, f.m.end(t.Context(), &revocation{id: 7}))
	require.Equal(t, []string{"grant", "inspect", "fence", "fence", "delete by span", "inspect", "drop"}, f.steps,
		"each shard is fenced once and its keys are not listed")
	require.Len(t, f.attached, 1)
	require.Equal(t, int64(2), f.deleted)
}

// A member that stalls while it revokes a lease must not delete the keys of a later lease with the
// same ID.
func TestStalledRevocationDoesNotDeleteKeysOfNewLeaseWithSameID(t *testing.T) {
	for _, keys := range []int{2, 2 * maxNamedKeys} {
		synctest.Test(t, func(t *testing.T) {
			f := newFake(t)
			f.page, f.gate = keys, make(chan struct{})
			markedLease(t, f, keys)
			Shards{f.m}.Revoke(7)
			synctest.Wait()
			f.withLock(func() {
				clear(f.records)
				clear(f.attached)
			})
			_, err := f.m.Grant(t.Context(), 7, 60)
			require.NoError(t, err)
			f.put(7, "k000000")
			close(f.gate)
			synctest.Wait()
			require.Len(t, f.attached, 1)
			require.Len(t, f.records, 1)
			require.Empty(t, f.m.mu.ending)
		})
	}
}

// A put with ignore_lease can change a key after the revocation has listed the lease's keys. The
// key stays attached, and must still be deleted.
func TestKeyUpdatedDuringRevocationIsStillDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.gate = make(chan struct{})
		markedLease(t, f, 2)
		Shards{f.m}.Revoke(7)
		synctest.Wait()
		f.put(7, "k000000")
		close(f.gate)
		synctest.Wait()
		require.Equal(t, [][]string{{"k000000", "k100001"}}, f.txns)
		require.Empty(t, f.records)
	})
}

func TestPersistentRevocationFailureLogsOneWarning(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		core, logs := observer.New(zap.WarnLevel)
		f.m.cfg.Logger = zap.New(core)
		f.fail = func(string) error { return errLost }
		for id := range int64(100) {
			Shards{f.m}.Revoke(id + 1)
		}
		time.Sleep(warnAfter - time.Second)
		require.Zero(t, logs.Len(), "a failover is no reason for a warning")
		time.Sleep(warnInterval)
		require.Equal(t, 1, logs.Len())
		require.Equal(t, errLost.Error(), logs.All()[0].ContextMap()["error"])
		require.EqualValues(t, 100, logs.All()[0].ContextMap()["pending-leases"])
	})
}

// Leases with keys in a shard without quorum must not occupy all workers forever.
func TestFailingRevocationsDoNotStarveOtherLeases(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t)
		f.fail = func(step string) error {
			if step == "txn" {
				return errLost
			}
			return nil
		}
		const healthy = 2*maxWorkers + 1
		for id := int64(1); id <= healthy; id++ {
			_, err := f.m.Grant(t.Context(), id, 60)
			require.NoError(t, err)
			if id != healthy {
				f.attach(id, fmt.Sprintf("k%03d", id))
			}
			f.withLock(func() { f.records[id].Revoking = true })
			Shards{f.m}.Revoke(id)
		}
		time.Sleep(time.Second)
		f.withLock(func() {
			require.Nil(t, f.records[healthy])
			require.Len(t, f.records, healthy-1)
			f.fail = nil
		})
		time.Sleep(2 * endRetryMax)
		f.withLock(func() { require.Empty(t, f.records) })
	})
}

// lostShard is a Router for which the keys from "x" on are in a shard that does not respond until
// back is closed.
type lostShard struct {
	*fakeRouter
	back  chan struct{}
	calls atomic.Int64
}

func (l *lostShard) Lease(ctx context.Context, key []byte, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, bool, error) {
	if call.GetAttached() != nil && bytes.Compare(key, keyspace.User([]byte("x"))) >= 0 {
		l.calls.Add(1)
		select {
		case <-l.back:
		case <-ctx.Done():
			return nil, false, ctx.Err()
		}
	}
	return l.fakeRouter.Lease(ctx, key, call)
}

func TestLeasesInShardWithoutQuorumDoNotDelayOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake(t, "x")
		lost := &lostShard{fakeRouter: f, back: make(chan struct{})}
		f.m.cfg.Router = lost
		revoke := func(id int64, key string) {
			_, err := f.m.Grant(t.Context(), id, 60)
			require.NoError(t, err)
			f.attach(id, key)
			f.withLock(func() { f.records[id].Revoking = true })
			Shards{f.m}.Revoke(id)
		}
		const stuck = 10 * maxWorkers
		for id := int64(1); id <= stuck; id++ {
			revoke(id, "x")
		}
		stall := f.m.cfg.RequestTimeout / stallDivisor
		for id := int64(stuck + 1); id <= stuck+20; id++ {
			revoke(id, "lock")
			time.Sleep(stall)
			synctest.Wait()
			f.withLock(func() { require.Nil(t, f.records[id]) })
			if id == stuck+1 {
				require.True(t, Shards{f.m}.Stuck(stuck))
			}
		}
		require.Less(t, lost.calls.Load(), int64(stuck), "parked leases cause no requests")

		close(lost.back)
		time.Sleep(2 * endRetryMax)
		synctest.Wait()
		require.Empty(t, f.records)
		require.Empty(t, f.m.mu.ending)
		require.Empty(t, f.m.mu.stalled)
		require.Zero(t, f.m.mu.workers)
	})
}
