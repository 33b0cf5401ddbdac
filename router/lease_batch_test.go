package router

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// renewingOwner records lease calls, and holds each until release yields. Leases with odd IDs
// exist.
type renewingOwner struct {
	release chan struct{}
	mu      sync.Mutex
	calls   []string
}

func (o *renewingOwner) serve(_ context.Context, _ uint64, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	ids := call.GetRenew().GetIds()
	o.mu.Lock()
	if id := call.GetKeepAlive(); id != 0 {
		o.calls, ids = append(o.calls, fmt.Sprint(id)), []int64{id}
	} else {
		o.calls = append(o.calls, fmt.Sprint(ids))
	}
	answer := &kvdpb.LeaseAnswer{Revision: int64(len(o.calls)), Fenced: true}
	o.mu.Unlock()
	<-o.release
	for _, id := range ids {
		if id%2 == 1 {
			answer.Leases = append(answer.Leases, &kvdpb.LeaseInfo{Record: &kvdpb.LeaseRecord{Id: id}})
		}
	}
	if call.GetRenew() == nil && len(answer.Leases) == 0 {
		return answer, rpctypes.ErrGRPCLeaseNotFound
	}
	return answer, nil
}

// startKeepAlive fails unless the response is about the lease, and has the given revision.
func startKeepAlive(ctx context.Context, r *Router, id, revision int64) chan error {
	return start(func() error {
		answer, _, err := r.Lease(ctx, keyspace.User([]byte("a")), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_KeepAlive{KeepAlive: id}})
		if err == nil && (len(answer.Leases) != 1 || answer.Leases[0].Record.Id != id || answer.Revision != revision || !answer.Fenced) {
			return fmt.Errorf("lease %d got %v", id, answer)
		}
		return err
	})
}

func TestKeepAlivesShareOnlyCallsThatAreSentAfterTheyArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, owner := newWorld(t, 2), &renewingOwner{release: make(chan struct{})}
		w.shards[100].lease = owner.serve
		r := w.member(2).router
		impatient, cancel := context.WithCancel(t.Context())
		first, canceled := startKeepAlive(t.Context(), r, 1, 1), startKeepAlive(impatient, r, 3, 2)
		again, missing := startKeepAlive(t.Context(), r, 1, 2), startKeepAlive(t.Context(), r, 2, 3)
		cancel()
		require.ErrorIs(t, <-canceled, context.Canceled)

		owner.release <- struct{}{}
		require.NoError(t, <-first)
		owner.release <- struct{}{}
		require.NoError(t, <-again, "neither the canceled call nor the missing lease affects it")
		owner.release <- struct{}{}
		requireStatus(t, rpctypes.ErrGRPCLeaseNotFound, <-missing)
		require.Equal(t, []string{"[1]", "[3 1 2]", "2"}, owner.calls)
		synctest.Wait()
		require.Empty(t, r.renewals.next)
	})
}

// A planned handover does not end the calls to the previous owner.
func TestKeepAliveDoesNotWaitForBatchAtPreviousOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, previous, next := newWorld(t, 3), &renewingOwner{release: make(chan struct{})}, &renewingOwner{release: make(chan struct{})}
		close(next.release)
		w.shards[100].lease = func(ctx context.Context, member uint64, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
			return map[uint64]*renewingOwner{1: previous, 3: next}[member].serve(ctx, member, call)
		}
		stuck := startKeepAlive(t.Context(), w.member(2).router, 1, 1)
		w.setOwner(100, 3)
		later := startKeepAlive(t.Context(), w.member(2).router, 3, 1)
		served := len(later)
		close(previous.release)
		require.NoError(t, <-stuck)
		require.NoError(t, <-later)
		require.Equal(t, 1, served)
	})
}

func TestKeepAlivesAreNotBatchedBelowLevel11(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorldWith(t, 2, func(cfg *Config) { cfg.Level = func() version.Level { return version.Level10 } })
		owner := &renewingOwner{release: make(chan struct{})}
		w.shards[100].lease = owner.serve
		close(owner.release)
		require.NoError(t, <-startKeepAlive(t.Context(), w.member(2).router, 1, 1))
		require.Equal(t, []string{"1"}, owner.calls)
	})
}
