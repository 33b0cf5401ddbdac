package router

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// Of the requests that wait for an unavailable shard, only one retries at short intervals. The
// other requests wake when it succeeds.
func TestOnlyOneWaitingRequestPollsUnavailableShard(t *testing.T) {
	n := newShardWaits()
	n.idle = time.Hour
	at := queue{shard: 7}
	var tries atomic.Int64
	var open atomic.Bool
	var wg sync.WaitGroup
	for range 200 {
		wg.Go(func() {
			for attempt := 0; ; attempt++ {
				tries.Add(1)
				if open.Load() {
					n.served(at)
					return
				}
				if err := n.wait(context.Background(), at, attempt); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	require.Eventually(t, func() bool { return tries.Load() >= 210 }, time.Minute, time.Millisecond)
	open.Store(true)
	wg.Wait()
	require.Empty(t, n.mu.shards)
	require.Zero(t, n.waiting.Load())
}

// Successful requests for keys that stay in the shard do not wake the requests for keys that are
// moving.
func TestSuccessOnOtherKeysDoesNotWakeRequestsWhoseKeysAreBeingMoved(t *testing.T) {
	n := newShardWaits()
	moving := queue{shard: 7, moving: true}
	s, probe := n.enter(moving)
	require.True(t, probe)
	_, probe = n.enter(moving)
	require.False(t, probe, "two of them probe")
	n.waiting.Store(2)
	n.served(queue{shard: 7})
	select {
	case <-s.woken:
		t.Fatal("woken by another place")
	default:
	}
	n.served(moving)
	<-s.woken
	later, probe := n.enter(moving)
	require.True(t, probe)
	require.NotSame(t, s, later)
	n.leave(moving, s, true)
	n.leave(moving, s, false)
	require.Same(t, later, n.mu.shards[moving], "who leaves late takes nothing away")
	n.all()
	<-later.woken
	n.leave(moving, later, true)

	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	n.enter(moving)
	require.ErrorIs(t, n.wait(ctx, moving, 30), context.Canceled)
}

// Otherwise a transaction that cannot commit would retry without a pause, because its other steps
// succeed.
func TestSuccessAtAShardDoesNotWakeTransactions(t *testing.T) {
	r := newWorld(t, 1).member(1).router
	sc := r.shardClient
	f := sc.takeFlight()
	defer sc.putFlight(f)
	require.NoError(t, sc.pause(t.Context(), f, nil, 0, errNoRoute))
	s, _ := sc.waits.enter(f.waited)
	sc.waits.waiting.Add(1)
	_, err := r.Put(t.Context(), &pb.PutRequest{Key: []byte("a")})
	require.NoError(t, err)
	select {
	case <-s.woken:
		t.Fatal("a put has woken the transactions")
	default:
	}
}
