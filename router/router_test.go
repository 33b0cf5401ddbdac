package router

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/router/wire"
	"github.com/kvd-io/kvd/shard"
)

func put(t testing.TB, r *Router, k, v string) int64 {
	t.Helper()
	m, err := r.Put(context.Background(), &pb.PutRequest{Key: []byte(k), Value: []byte(v)})
	require.NoError(t, err)
	return m.Header.Revision
}

func get(t testing.TB, r *Router, k string) string {
	t.Helper()
	m, err := r.Range(context.Background(), &pb.RangeRequest{Key: []byte(k)})
	require.NoError(t, err)
	if len(m.Kvs) == 0 {
		return ""
	}
	return string(m.Kvs[0].Value)
}

func op1(k string) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(k)}}}
}

func TestEveryMemberServesEveryShard(t *testing.T) {
	w := newWorld(t, 3, "g", "p")
	for i, m := range w.members {
		for _, k := range []string{"a", "h", "z"} {
			want := fmt.Sprintf("%s%d", k, i)
			rev := put(t, m.router, k, want)
			require.Equal(t, w.rev, rev)
			for _, other := range w.members {
				require.Equal(t, want, get(t, other.router, k))
			}
		}
		k := []byte("a")
		txn, err := m.router.Txn(context.Background(), &pb.TxnRequest{
			Compare: []*pb.Compare{{Target: pb.Compare_VALUE, Key: k, TargetUnion: &pb.Compare_Value{Value: []byte(fmt.Sprintf("a%d", i))}}},
			Success: []*pb.RequestOp{op1("b"), {Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: k}}}},
		})
		require.NoError(t, err)
		require.True(t, txn.Succeeded)
		require.Equal(t, w.rev, txn.Header.Revision)
		require.Len(t, txn.Responses, 2)
		del, err := m.router.DeleteRange(context.Background(), &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte("c"), PrevKv: true})
		require.NoError(t, err)
		require.Equal(t, int64(2), del.Deleted)
		require.Len(t, del.PrevKvs, 2)
		put(t, m.router, "a", "again")
	}
}

// A gateway forwards the encoded request and the encoded response without re-encoding them.
func TestGatewayForwardsMessagesWithoutReencoding(t *testing.T) {
	w := newWorld(t, 2, "m")
	gateway := w.member(2)
	var seen []byte
	gateway.loseFrames(func(_ uint64, frame []byte) bool {
		f, err := link.DecodeRequestFrame(frame)
		require.NoError(t, err)
		seen = append([]byte(nil), f.Body...)
		return false
	})
	// The fields are in an unusual order, so re-encoding would change the bytes.
	raw := []byte{0x12, 1, 'v', 0x0a, 1, 'k'}
	req := &pb.PutRequest{}
	require.NoError(t, wire.Unmarshal(raw, req))
	res, err := gateway.router.Do(context.Background(), req, raw)
	require.NoError(t, err)
	require.Equal(t, raw, seen)
	require.Nil(t, res.Message)
	require.NotNil(t, res.Body)
	require.Equal(t, w.rev, res.Revision)
	require.Equal(t, "v", get(t, gateway.router, "k"))
}

func TestStaleRouteIsCorrected(t *testing.T) {
	w := newWorld(t, 2)
	w.member(2).lagging = w.current
	w.split("m")
	w.setOwner(1001, 2)
	put(t, w.member(2).router, "z", "right")
	put(t, w.member(2).router, "a", "left")
	require.Len(t, *w.member(2).router.shardClient.routes.learned.Load(), 2)

	// Once the range map has caught up, the learned routes are dropped.
	w.member(2).lagging = nil
	w.publish()
	require.Empty(t, *w.member(2).router.shardClient.routes.learned.Load())
	require.Equal(t, "right", get(t, w.member(1).router, "z"))
}

func TestGatewayFollowsShardOwnerChanges(t *testing.T) {
	w := newWorld(t, 3, "m")
	w.member(3).without[100] = true // member 3 learns this owner only from responses
	put(t, w.member(3).router, "a", "1")
	for _, owner := range []uint64{2, 3, 1, 2} {
		if owner == 3 {
			continue
		}
		w.setOwner(100, owner)
		put(t, w.member(3).router, "a", fmt.Sprint(owner))
		require.Equal(t, owner, w.member(3).router.shardClient.routes.owner(100).member)
	}
}

func TestRequestsWaitWhileTheirKeysMoveToAnotherShard(t *testing.T) {
	w := newWorld(t, 2)
	w.edit(100, func(s *fakeShard) { s.fail = func(uint64, *shard.Request) error { return shard.ErrSpanMoving } })
	var wg sync.WaitGroup
	for i := range 20 {
		wg.Go(func() { put(t, w.members[i%2].router, fmt.Sprintf("k%d", i), "v") })
	}
	require.Eventually(t, func() bool {
		return w.member(1).router.shardClient.waits.waiting.Load()+w.member(2).router.shardClient.waits.waiting.Load() == 20
	}, time.Minute, time.Millisecond)
	w.edit(100, func(s *fakeShard) { s.fail = nil })
	w.publish()
	wg.Wait()
	require.Equal(t, 20, w.writes)
}

// TestLostResponseIsRetriedForReadsButNotWrites breaks the connection after requests were sent on
// it.
func TestLostResponseIsRetriedForReadsButNotWrites(t *testing.T) {
	for _, delivered := range []bool{true, false} {
		t.Run(fmt.Sprintf("delivered=%v", delivered), func(t *testing.T) {
			w := newWorld(t, 2)
			gateway, owner := w.member(2), w.member(1)
			var once sync.Once
			lose := func() (lost bool) {
				once.Do(func() { lost = true })
				return lost
			}
			if delivered {
				// The owner's response is lost, and the gateway sees only the broken connection.
				owner.loseFrames(func(to uint64, _ []byte) bool {
					if !lose() {
						return false
					}
					gateway.deliver(func() { gateway.router.PeerDown(1, peer.ChannelRequest) })
					return true
				})
			} else {
				gateway.loseFrames(func(uint64, []byte) bool { return lose() })
			}
			_, err := gateway.router.Put(context.Background(), &pb.PutRequest{Key: []byte("a"), Value: []byte("1")})
			requireStatus(t, rpctypes.ErrGRPCTimeoutDueToConnectionLost, err)
			want := 0
			if delivered {
				want = 1
			}
			require.Equal(t, want, w.writes, "a write that may have happened was sent again")

			// A read is retried.
			once = sync.Once{}
			require.Equal(t, strings.Repeat("1", want), get(t, gateway.router, "a"))
			// A read-only transaction is retried too.
			once = sync.Once{}
			_, err = gateway.router.Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{
				{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a")}}}}})
			require.NoError(t, err)
			once = sync.Once{}
			_, err = gateway.router.Txn(context.Background(), &pb.TxnRequest{Failure: []*pb.RequestOp{op1("a")}})
			requireStatus(t, rpctypes.ErrGRPCTimeoutDueToConnectionLost, err)
		})
	}
}

func TestUnknownWriteOutcomeIsReportedToClientAsTimeout(t *testing.T) {
	w := newWorld(t, 2)
	w.edit(100, func(s *fakeShard) {
		s.fail = func(uint64, *shard.Request) error {
			return &shard.AmbiguousError{Shard: 100, Cause: errors.New("deposed")}
		}
	})
	for _, m := range w.members {
		_, err := m.router.Put(context.Background(), &pb.PutRequest{Key: []byte("a")})
		requireStatus(t, rpctypes.ErrGRPCTimeoutDueToLeaderFail, err)
	}
}

func TestWriteWaitsForUnreachableOwner(t *testing.T) {
	w := newWorld(t, 2)
	w.member(2).setDown(1, true)
	done := make(chan error, 1)
	go func() {
		_, err := w.member(2).router.Put(context.Background(), &pb.PutRequest{Key: []byte("a")})
		done <- err
	}()
	require.Eventually(t, func() bool { return w.member(2).router.shardClient.waits.waiting.Load() == 1 }, time.Minute, time.Millisecond)
	w.member(2).setDown(1, false)
	require.NoError(t, <-done)
	require.Equal(t, 1, w.writes)
}

func TestBlockedRequestFailsAtServerTimeoutOrClientDeadline(t *testing.T) {
	w := newWorld(t, 2)
	hold := make(chan struct{})
	defer close(hold)
	w.edit(100, func(s *fakeShard) { s.hold = hold })
	for _, m := range w.members {
		m.router.cfg.RequestTimeout = 30 * time.Millisecond
		_, err := m.router.Put(context.Background(), &pb.PutRequest{Key: []byte("a")})
		requireStatus(t, rpctypes.ErrGRPCTimeout, err)
		m.router.cfg.RequestTimeout = time.Hour
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Millisecond)
		_, err = m.router.Put(ctx, &pb.PutRequest{Key: []byte("a")})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		cancel()
	}
	w.member(2).router.cfg.RequestTimeout = 30 * time.Millisecond
	w.edit(100, func(s *fakeShard) { s.fail = func(uint64, *shard.Request) error { return shard.ErrSpanMoving } })
	_, err := w.member(2).router.Put(context.Background(), &pb.PutRequest{Key: []byte("a")})
	requireStatus(t, rpctypes.ErrGRPCTimeout, err)
	w.edit(100, func(s *fakeShard) { s.hold = nil })
}

func TestClientCancellationPropagatesToRemoteOwner(t *testing.T) {
	w := newWorld(t, 2)
	hold := make(chan struct{})
	defer close(hold)
	contexts := make(chan context.Context, 1)
	w.edit(100, func(s *fakeShard) {
		s.hold = hold
		s.fail = func(_ uint64, req *shard.Request) error { contexts <- req.Ctx; return nil }
	})
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	began := time.Now()
	go func() {
		_, err := w.member(2).router.Put(ctx, &pb.PutRequest{Key: []byte("a")})
		done <- err
	}()
	at := <-contexts
	require.NoError(t, at.Err())
	deadline, ok := at.Deadline()
	require.True(t, ok)
	limit := w.member(2).router.cfg.RequestTimeout + ownerGrace
	require.WithinRange(t, deadline, began.Add(limit-time.Second), time.Now().Add(limit+time.Second))
	cancel()
	require.ErrorIs(t, <-done, context.Canceled)
	<-at.Done()
	require.ErrorIs(t, at.Err(), context.Canceled)
}

func TestForwardedRequestsAreRejectedWhenTooManyAreInFlight(t *testing.T) {
	w := newWorld(t, 2)
	gateway := w.member(2)
	requireRejected := func() {
		t.Helper()
		_, err := gateway.router.Put(context.Background(), &pb.PutRequest{Key: []byte("a")})
		requireStatus(t, rpctypes.ErrGRPCRequestTooManyRequests, err)
	}
	l := gateway.router.links.To(1)
	for _, full := range []struct{ calls, size int }{{link.MaxCalls, 0}, {1, link.MaxCallBytes}} {
		for range full.calls {
			// The owner ignores an empty frame, so the call stays in flight.
			_, err := l.Send(link.NewCall(), full.size, func(b []byte, _ uint64) []byte { return b })
			require.NoError(t, err)
		}
		requireRejected()
		l.Lost()
	}

	back, ctx := w.member(1).router.links.To(2), &link.Context{}
	for id := range uint64(link.MaxServed) {
		_, err := back.Begin(id, ctx)
		require.NoError(t, err)
	}
	requireRejected()
	back.End(0, ctx, func() {})
	put(t, w.member(2).router, "a", "v")
}

// If the owner has no connection to the gateway yet, it sends its reply once it has one.
func TestOwnerSendsReplyOnceConnectedToGateway(t *testing.T) {
	w := newWorld(t, 2)
	w.member(1).setDown(2, true)
	done := make(chan error, 1)
	go func() {
		_, err := w.member(2).router.Put(context.Background(), &pb.PutRequest{Key: []byte("a")})
		done <- err
	}()
	require.Eventually(t, func() bool {
		w.mu.Lock()
		defer w.mu.Unlock()
		return w.writes == 1
	}, time.Minute, time.Millisecond)
	w.member(1).setDown(2, false)
	require.NoError(t, <-done)
	require.Equal(t, 1, w.writes)
}

func TestEmptyTransactionSucceedsAtCurrentRevision(t *testing.T) {
	w := newWorld(t, 2)
	put(t, w.member(1).router, "a", "v")
	for _, m := range w.members {
		txn, err := m.router.Txn(context.Background(), &pb.TxnRequest{})
		require.NoError(t, err)
		require.True(t, txn.Succeeded)
		require.Equal(t, w.rev, txn.Header.Revision)

		// etcd's leasing client needs a response for each nested transaction.
		empty := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{}}}
		outer := &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: []*pb.RequestOp{empty}}}}
		txn, err = m.router.Txn(context.Background(), &pb.TxnRequest{Success: []*pb.RequestOp{empty, outer}, Failure: []*pb.RequestOp{empty}})
		require.NoError(t, err)
		require.Len(t, txn.Responses, 2)
		for _, r := range []*pb.TxnResponse{txn.Responses[0].GetResponseTxn(), txn.Responses[1].GetResponseTxn().Responses[0].GetResponseTxn()} {
			require.True(t, r.Succeeded)
			require.NotNil(t, r.Header)
		}
	}
}

func TestCompactValidatesRevisionAndBlocksOlderReads(t *testing.T) {
	w := newWorld(t, 2)
	r := w.member(2).router
	for range 5 {
		put(t, r, "a", "v")
	}
	compact := func(rev int64) error {
		_, err := r.Compact(context.Background(), &pb.CompactionRequest{Revision: rev, Physical: true})
		return err
	}
	require.NoError(t, compact(0))
	requireStatus(t, rpctypes.ErrGRPCCompacted, compact(-1))
	requireStatus(t, rpctypes.ErrGRPCFutureRev, compact(7))
	require.NoError(t, compact(4))
	requireStatus(t, rpctypes.ErrGRPCCompacted, compact(4))
	requireStatus(t, rpctypes.ErrGRPCCompacted, compact(0))
	m, err := r.Compact(context.Background(), &pb.CompactionRequest{Revision: 5})
	require.NoError(t, err)
	require.Equal(t, int64(6), m.Header.Revision)
	_, err = r.Range(context.Background(), &pb.RangeRequest{Key: []byte("a"), Revision: 4})
	requireStatus(t, rpctypes.ErrGRPCCompacted, err)
	_, err = r.Range(context.Background(), &pb.RangeRequest{Key: []byte("a"), Revision: 7})
	requireStatus(t, rpctypes.ErrGRPCFutureRev, err)
}

func TestResolvedRevisionQuerySendsOneMessagePerMember(t *testing.T) {
	w := newWorld(t, 3, "b", "c", "d", "e", "f")
	gateway := w.member(1)
	var mu sync.Mutex
	frames := make(map[uint64]int)
	gateway.loseFrames(func(to uint64, _ []byte) bool {
		mu.Lock()
		defer mu.Unlock()
		frames[to]++
		return false
	})
	got := make(map[uint64]shard.Resolved)
	answer := func(r shard.Resolved) {
		mu.Lock()
		defer mu.Unlock()
		got[r.Shard] = r
	}
	gateway.router.Resolve(context.Background(), 7, []uint64{100, 101, 102, 103, 104, 105, 999}, answer)
	require.Len(t, got, 7)
	require.Equal(t, shard.Resolved{Shard: 999}, got[999], "there is no such shard")
	require.Equal(t, map[uint64]int{2: 1, 3: 1}, frames)
	require.Equal(t, shard.Resolved{Shard: 101, Generation: 1, Applied: w.index, Revision: 7,
		Span: keyspace.Span{Start: keyspace.User([]byte("b")), End: keyspace.User([]byte("c"))}}, got[101])

	// After an ownership change, the query follows the redirect to the new owner immediately.
	gateway.without[101] = true
	gateway.router.shardClient.routes.learnOwner(101, 3, 1)
	w.setOwner(101, 2)
	clear(got)
	clear(frames)
	gateway.router.Resolve(context.Background(), 7, []uint64{101}, answer)
	require.EqualValues(t, 7, got[101].Revision)
	require.Equal(t, map[uint64]int{2: 1, 3: 1}, frames)
}

// newGatewayWithLearnedOwner returns a member without a replica, which has learned from a request
// that member 2 owns the shard.
func newGatewayWithLearnedOwner(t *testing.T) (*world, *fakeMember) {
	w := newWorld(t, 3)
	gateway := w.member(3)
	gateway.without[100] = true
	w.setOwner(100, 2)
	put(t, gateway.router, "a", "1")
	require.EqualValues(t, 2, gateway.router.shardClient.routes.owner(100).member)
	return w, gateway
}

// Resolve finds the new owner if the known owner is down, or has restarted without the shard.
func TestResolvedRevisionQueryFindsNewOwnerAfterFailure(t *testing.T) {
	w, gateway := newGatewayWithLearnedOwner(t)
	ask := func() {
		t.Helper()
		all, err := resolveAll(context.Background(), gateway.router.shardClient, w.rev, []uint64{100})
		require.NoError(t, err)
		require.Len(t, all, 1)
	}
	gateway.setDown(2, true)
	w.setOwner(100, 1)
	ask()
	gateway.setDown(2, false)
	w.member(2).without[100] = true
	ask()

	// If no replica is reachable, the query fails instead of retrying forever.
	gateway.setDown(1, true)
	gateway.setDown(2, true)
	_, err := resolveAll(context.Background(), gateway.router.shardClient, w.rev, []uint64{100})
	require.ErrorIs(t, err, peer.ErrNotConnected)
}

// A blocked shard does not delay the results of the other shards.
func TestBlockedShardDoesNotDelayOtherShardsResolvedRevisions(t *testing.T) {
	w := newWorld(t, 2, "b", "c", "d", "e")
	hold := make(chan struct{})
	w.edit(101, func(s *fakeShard) { s.hold = hold }) // owned by member 2
	ctx, cancel := context.WithCancel(context.Background())
	got := make(chan uint64, 5)
	done := make(chan struct{})
	go func() {
		defer close(done)
		w.member(1).router.Resolve(ctx, 1, []uint64{100, 101, 102, 103, 104}, func(r shard.Resolved) { got <- r.Shard })
	}()
	for range 4 {
		require.NotEqual(t, uint64(101), <-got)
	}
	require.Empty(t, got)
	cancel()
	<-done
	close(hold)
	require.Equal(t, uint64(101), <-got)
	require.Empty(t, got)
}

func TestSerializableRangeIsServedByLocalReplicas(t *testing.T) {
	w := newWorld(t, 2, "m")
	for _, k := range []string{"a", "b", "x", "y"} {
		put(t, w.member(1).router, k, k)
	}
	r := w.member(2).router
	w.member(2).setDown(1, true) // the owner of "a" is unreachable
	all := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}, Serializable: true}
	m, err := r.Range(context.Background(), all)
	require.NoError(t, err)
	require.Len(t, m.Kvs, 4)
	require.Equal(t, int64(4), m.Count)
	require.Equal(t, w.rev, m.Header.Revision)
	all.Revision = 3
	m, err = r.Range(context.Background(), all)
	require.NoError(t, err)
	require.Len(t, m.Kvs, 2)
	all.Revision, all.Limit, all.SortOrder = 0, 3, pb.RangeRequest_DESCEND
	m, err = r.Range(context.Background(), all)
	require.NoError(t, err)
	require.Equal(t, "y", string(m.Kvs[0].Key))
	require.True(t, m.More)

	// A serializable read falls back to the owners if the revision that the local replicas can
	// serve is compacted, or if there is no local replica.
	r.cfg.RequestTimeout = 20 * time.Millisecond
	w.compact = w.rev + 1
	_, err = r.Range(context.Background(), all)
	require.Error(t, err)
	w.compact = 0
	w.member(2).without[100] = true
	_, err = r.Range(context.Background(), all)
	requireStatus(t, rpctypes.ErrGRPCTimeout, err)
	r.cfg.RequestTimeout = time.Minute
	w.member(2).setDown(1, false)
	m, err = r.Range(context.Background(), all)
	require.NoError(t, err)
	require.Len(t, m.Kvs, 3)
}

// A member that is partitioned right after its first start has never learned up to which revision
// its replicas are complete. It can still serve the empty state at revision 1.
func TestSerializableReadSucceedsOnMemberPartitionedSinceFirstStart(t *testing.T) {
	w := newWorld(t, 2, "m")
	w.rev = 0 // no shard has applied a write
	w.member(2).setDown(1, true)
	m, err := w.member(2).router.Range(context.Background(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte{0}, Serializable: true})
	require.NoError(t, err)
	require.Empty(t, m.Kvs)
	require.EqualValues(t, emptyRevision, m.Header.Revision)
}

// A shard without writes does not keep serializable reads at an old revision, because its resolved
// revision is refreshed.
func TestResolvedRevisionOfIdleShardAdvances(t *testing.T) {
	table := newResolvedTable()
	v := &fakeView{revision: 5, applied: 20, desc: &kvdpb.Descriptor{Generation: 2, Start: keyspace.Min(), End: keyspace.Max()}}
	require.Equal(t, int64(5), table.at(1, v))
	res := shard.Resolved{Shard: 1, Generation: 2, Span: keyspace.All(), Applied: 20, Revision: 90}
	table.learn(res)
	require.Equal(t, int64(90), table.at(1, v))
	v.applied = 19 // the replica lags behind the owner's applied index
	require.Equal(t, int64(5), table.at(1, v))
	v.applied, v.desc = 21, &kvdpb.Descriptor{Generation: 3, Start: keyspace.Min(), End: keyspace.Max()}
	require.Equal(t, int64(5), table.at(1, v))
	table.keep(func(uint64) bool { return false })
	require.Empty(t, table.shards)

	w := newWorld(t, 2, "m")
	for range 3 {
		put(t, w.member(1).router, "a", "v")
	}
	for tick := range uint64(idleTicks) {
		w.member(2).router.stale.refreshOnce(context.Background(), tick)
	}
	require.Len(t, w.member(2).router.stale.table.shards, 2)
}

// The resolved revision of each shard is refreshed on every fifth tick.
func TestResolvedRevisionsAreRefreshedInTurn(t *testing.T) {
	w := newWorld(t, 2, "b", "c", "d", "e", "f", "g", "h", "i", "j") // ten shards
	for tick := range uint64(idleTicks) {
		w.member(2).router.stale.refreshOnce(t.Context(), tick)
		require.EqualValues(t, 2*(tick+1), w.resolves.Load())
	}
}

func TestListAndSplitShardsThroughAnyMember(t *testing.T) {
	w := newWorld(t, 2, "m")
	ctx := context.Background()
	for _, m := range w.members {
		infos, version, err := m.router.Shards(ctx)
		require.NoError(t, err)
		require.Equal(t, w.version, version)
		require.Len(t, infos, 2)
		require.Equal(t, "of member 1", infos[0].Status.Phase)
		require.Equal(t, "of member 2", infos[1].Status.Phase)
		_, err = m.router.Shard(ctx, 7)
		require.Equal(t, codes.NotFound, status.Code(err))
	}
	left, right, err := w.member(1).router.Split(ctx, []byte("t")) // owned by member 2
	require.NoError(t, err)
	require.Equal(t, uint64(101), left.Shard)
	require.Equal(t, keyspace.User([]byte("t")), right.Start)
	_, _, err = w.member(1).router.Split(ctx, []byte("t"))
	require.Equal(t, codes.FailedPrecondition, status.Code(err))
	info, err := w.member(1).router.Shard(ctx, right.Shard)
	require.NoError(t, err)
	require.Equal(t, "of member 2", info.Status.Phase)
}

func TestHashKVReturnsSameHashOnAllMembers(t *testing.T) {
	w := newWorld(t, 2, "m")
	for _, k := range []string{"a", "b", "x", "y"} {
		put(t, w.member(1).router, k, k)
	}
	for _, rev := range []int64{0, 3} {
		a, err := w.member(1).router.HashKV(context.Background(), rev)
		require.NoError(t, err)
		b, err := w.member(2).router.HashKV(context.Background(), rev)
		require.NoError(t, err)
		require.Equal(t, a, b)
		require.NotZero(t, a.Sum)
	}
	_, err := w.member(2).router.HashKV(context.Background(), 99)
	requireStatus(t, rpctypes.ErrGRPCFutureRev, err)
	// A shard without a local replica is hashed on another member.
	want, err := w.member(1).router.HashKV(context.Background(), 0)
	require.NoError(t, err)
	w.member(2).without[100] = true
	got, err := w.member(2).router.HashKV(context.Background(), 0)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// HashKV waits for an unreachable owner, and reports a plain timeout instead of an internal error.
func TestHashKVWaitsForUnreachableShardOwner(t *testing.T) {
	w := newWorld(t, 3, "m")
	put(t, w.member(1).router, "a", "a")
	want, err := w.member(1).router.HashKV(t.Context(), 0)
	require.NoError(t, err)
	asked := w.member(3)
	asked.setDown(1, true)
	asked.router.cfg.RequestTimeout = 100 * time.Millisecond
	_, err = asked.router.HashKV(t.Context(), 0)
	requireStatus(t, rpctypes.ErrGRPCTimeout, err)

	asked.router.cfg.RequestTimeout = time.Minute
	before := w.resolves.Load()
	time.AfterFunc(200*time.Millisecond, func() { asked.setDown(1, false) })
	got, err := asked.router.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.Less(t, w.resolves.Load()-before, int64(200), "it must not ask without a pause")
}

// Internal errors reach the client as etcd's errors.
func TestInternalErrorsBecomeEtcdErrors(t *testing.T) {
	remote := status.Error(codes.Aborted, "an inner text")
	for _, row := range []struct{ err, want error }{
		{errors.Join(ErrStaleView, remote), rpctypes.ErrGRPCLeaderChanged},
		{fmt.Errorf("hash of shard 3: %w", shard.ErrSpanMoving), rpctypes.ErrGRPCLeaderChanged},
		{link.ErrNoReplica, rpctypes.ErrGRPCLeaderChanged},
		{&shard.NotOwnerError{Shard: 3}, rpctypes.ErrGRPCLeaderChanged},
		{endOf(remote), rpctypes.ErrGRPCTimeout},
		{endOf(fmt.Errorf("shard 3: %w", context.DeadlineExceeded)), rpctypes.ErrGRPCTimeout},
		{endOf(link.ErrConnectionLost), rpctypes.ErrGRPCTimeoutDueToConnectionLost},
		{fmt.Errorf("shard 3: %w", errNoRoute), rpctypes.ErrGRPCNoLeader},
		{fmt.Errorf("shard 3: %w", mvcc.ErrCompacted), rpctypes.ErrGRPCCompacted},
	} {
		requireStatus(t, row.want, clientError(row.err))
	}
	require.Equal(t, context.DeadlineExceeded, clientError(fmt.Errorf("shard 3: %w", context.DeadlineExceeded)))
	require.Equal(t, context.Canceled, clientError(fmt.Errorf("shard 3: %w", context.Canceled)))
}

func TestClosingRouterFailsRequestsInFlight(t *testing.T) {
	w := newWorld(t, 2)
	hold := make(chan struct{})
	defer close(hold)
	w.edit(100, func(s *fakeShard) { s.hold = hold })
	done := make(chan error, 2)
	for _, m := range w.members {
		go func() {
			_, err := m.router.Put(context.Background(), &pb.PutRequest{Key: []byte("a")})
			done <- err
		}()
	}
	require.Eventually(t, func() bool {
		return w.member(2).router.links.To(1).Stats().InFlight == 1
	}, time.Minute, time.Millisecond)
	w.member(2).router.Close()
	err := <-done
	require.Equal(t, codes.Unavailable, status.Code(err), "%v", err)
	w.member(1).router.Close()
	requireStatus(t, rpctypes.ErrGRPCStopped, <-done)
}

// A member whose replica has diverged sends all reads to the owner, even serializable ones.
func TestDivergedLocalReplicaDoesNotServeReads(t *testing.T) {
	w := newWorld(t, 2)
	for i := range 2 * copyThreshold {
		put(t, w.member(1).router, fmt.Sprintf("k%02d", i), "v")
	}
	r := w.member(2).router
	fenced := true
	r.cfg.Quarantined = func(uint64) bool { return fenced }
	for _, serializable := range []bool{true, false} {
		req := &pb.RangeRequest{Key: []byte("k"), RangeEnd: []byte("l"), Serializable: serializable}
		fenced = true
		before := w.member(2).views
		m, err := r.Range(context.Background(), req)
		require.NoError(t, err)
		require.Len(t, m.Kvs, 2*copyThreshold)
		require.Equal(t, before, w.member(2).views)
		fenced = false
		_, err = r.Range(context.Background(), req)
		require.NoError(t, err)
		require.Greater(t, w.member(2).views, before, "it is read again once it is sound")
	}
}

// If a shard's owner is unreachable, a member without a replica reports another replica's status.
func TestShardStatusComesFromFollowerIfOwnerIsUnreachable(t *testing.T) {
	w := newWorld(t, 3)
	asked := w.member(3)
	asked.without[100] = true
	conn, err := asked.Conn(1)
	require.NoError(t, err)
	require.NoError(t, conn.Close())
	infos, _, err := asked.router.Shards(t.Context())
	require.NoError(t, err)
	require.Equal(t, "of member 2", infos[0].Status.GetPhase())
	require.Equal(t, uint64(1), infos[0].Status.OwnerMember)
}

func TestReplicaStatusIsRankedByEpochOwnershipAndAppliedIndex(t *testing.T) {
	follows := &kvdpb.ReplicaStatus{Epoch: 2, Phase: "following", AppliedIndex: 9}
	owns := &kvdpb.ReplicaStatus{Epoch: 2, Phase: "serving", AppliedIndex: 7}
	later := &kvdpb.ReplicaStatus{Epoch: 3, Phase: "following", AppliedIndex: 5}
	for _, pair := range [][2]*kvdpb.ReplicaStatus{{follows, nil}, {owns, follows}, {later, owns}, {follows, {Epoch: 2, AppliedIndex: 8}}} {
		require.True(t, moreAuthoritative(pair[0], pair[1]))
		require.False(t, moreAuthoritative(pair[1], pair[0]))
	}
	require.False(t, moreAuthoritative(nil, nil))
}

// Refreshing of resolved revisions is suspended until there is a write.
func TestIdleClusterStopsRefreshingResolvedRevisions(t *testing.T) {
	w := newWorld(t, 2, "m")
	gateway := w.member(2)
	stale := gateway.router.stale
	require.True(t, stale.settled())
	put(t, w.member(1).router, "a", "v")
	require.False(t, stale.settled(), "the other shard is behind")
	for tick := range uint64(idleTicks) {
		stale.refreshOnce(t.Context(), tick)
	}
	require.True(t, stale.settled())
	gateway.without[100] = true
	require.False(t, stale.settled(), "writes elsewhere are not seen here")
}
