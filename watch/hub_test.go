package watch

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

// A watch may join a catch-up group while the group is reading a chunk of history. If the watch
// starts within that chunk, it must still receive all its events.
func TestWatchMissesNoEventsIfItJoinsCatchUpInProgress(t *testing.T) {
	w := newWorld(t, Config{})
	defer w.close()
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	v := "v"
	for rev := int64(2); rev <= 6; rev++ {
		w.write(rev, map[string]*string{"k": &v})
	}
	w.apply(1, 10)
	joined := false
	w.onRead = func() {
		if !joined {
			joined = true
			require.NoError(t, w.stream("b").s.Create(context.Background(), createRequest(1, "k", "", 4)))
		}
	}
	require.NoError(t, w.stream("a").s.Create(context.Background(), createRequest(1, "k", "", 2)))
	w.dispatch()
	require.True(t, joined)
	for name, first := range map[string]int64{"a": 2, "b": 4} {
		next := first
		for _, r := range w.streams[name].got {
			for _, ev := range r.Events() {
				require.Equal(t, next, ev.Kv.ModRevision, name)
				next++
			}
		}
		require.Equal(t, int64(7), next, name)
	}
}

// Clients cannot watch from below the compaction revision, but internal users can while replicas
// retain the history.
func TestOnlyInternalWatchesReadCompactedHistory(t *testing.T) {
	w := newWorld(t, Config{})
	defer w.close()
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	v := "v"
	for rev := int64(2); rev <= 6; rev++ {
		w.write(rev, map[string]*string{"k": &v})
	}
	w.apply(1, 10)
	w.compacted, w.shards[1].compacted = 5, 3
	require.NoError(t, w.stream("client").s.Create(t.Context(), createRequest(1, "k", "", 3)))
	require.NoError(t, w.stream("past").s.CreatePast(t.Context(), createRequest(1, "k", "", 3), 3))
	require.NoError(t, w.stream("gone").s.CreatePast(t.Context(), createRequest(1, "k", "", 2), 3))
	w.dispatch()
	for _, name := range []string{"client", "gone"} {
		got := w.streams[name].got
		require.EqualValues(t, 5, got[len(got)-1].CompactRevision, name)
	}
	next := int64(3)
	for _, r := range w.streams["past"].got {
		for _, ev := range r.Events() {
			require.Equal(t, next, ev.Kv.ModRevision)
			next++
		}
	}
	require.EqualValues(t, 7, next)
}

// An unresponsive member delays only the watches on its own shards. The next batch of queries to
// shard owners starts without those shards.
func TestUnresponsiveOwnerDoesNotBlockQueriesToOtherShards(t *testing.T) {
	r := &stuckResolver{rounds: make(chan []uint64, 10)}
	h := newTestHub(Config{Stores: noStores{}, Resolver: r, Revisions: &benchResolver{rev: 1}})
	defer h.Close()
	for i, span := range []keyspace.Span{
		{Start: keyspace.Min(), End: keyspace.User([]byte("f"))},
		{Start: keyspace.User([]byte("f")), End: keyspace.User([]byte("m"))},
		{Start: keyspace.User([]byte("m")), End: keyspace.UserEnd()},
	} {
		h.Opened(uint64(i)+1, &kvdpb.Descriptor{Shard: uint64(i) + 1, Start: span.Start, End: span.End, Generation: 1}, 0, 1)
	}
	segs := h.topology.Load().segments
	h.resolve.want(segs[:1], 5)
	require.Equal(t, []uint64{1}, <-r.rounds)
	h.resolve.want(segs[1:2], 5)
	require.Equal(t, []uint64{2}, <-r.rounds, "shard 1 is still being asked for")
	h.resolve.want(segs, 6)
	require.Equal(t, []uint64{3}, <-r.rounds)
}

// stuckResolver is a Resolver that never responds.
type stuckResolver struct{ rounds chan []uint64 }

func (r *stuckResolver) Resolve(ctx context.Context, _ int64, shards []uint64, _ func(shard.Resolved)) {
	r.rounds <- shards
	<-ctx.Done()
}

// A failed query for a resolved revision is retried with backoff until it succeeds.
func TestFailedQueryForResolvedRevisionIsRetried(t *testing.T) {
	var mu sync.Mutex
	asked := 0
	r := resolveFunc(func(_ context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
		mu.Lock()
		defer mu.Unlock()
		if asked++; asked > 3 {
			answer(shard.Resolved{Shard: shards[0], Generation: 1, Span: keyspace.All(), Revision: rev})
		}
	})
	h := newTestHub(Config{Stores: noStores{}, Resolver: r, Revisions: &benchResolver{rev: 1}})
	defer h.Close()
	h.Opened(1, &kvdpb.Descriptor{Shard: 1, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1}, 0, 1)
	seg := h.topology.Load().segments[0]
	h.resolve.want([]*segment{seg}, 9)
	require.Eventually(t, func() bool { return seg.resolved() == 9 }, time.Minute, time.Millisecond)
	mu.Lock()
	defer mu.Unlock()
	require.Equal(t, 4, asked)
}

type resolveFunc func(context.Context, int64, []uint64, func(shard.Resolved))

func (f resolveFunc) Resolve(ctx context.Context, rev int64, shards []uint64, answer func(shard.Resolved)) {
	f(ctx, rev, shards, answer)
}

// A client that sends requests but reads no responses is blocked, so its queue stays bounded.
func TestClientThatDoesNotReadGetsBackpressure(t *testing.T) {
	w := newWorld(t, Config{StreamBytes: 10 * itemCost})
	defer w.close()
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	st := w.stream("x")
	st.blocked = true
	ctx, cancel := context.WithTimeout(context.Background(), 50*time.Millisecond)
	defer cancel()
	var err error
	n := 0
	for ; err == nil && n < 1000; n++ {
		err = st.s.Refuse(ctx, "no")
	}
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.Less(t, n, 25)
	st.blocked = false
	w.dispatch()
	require.NoError(t, st.s.Refuse(context.Background(), "no"))
	st.s.Close()
	st.s.Close()
	require.ErrorIs(t, st.s.Create(context.Background(), createRequest(1, "a", "", 0)), ErrStreamClosed)
	require.ErrorIs(t, st.s.Progress(context.Background()), ErrStreamClosed)
	require.ErrorIs(t, st.s.Cancel(context.Background(), 1), ErrStreamClosed)
}

// If a send fails, Run returns its error and the queued responses are discarded.
func TestStreamEndsWithErrorIfSendFails(t *testing.T) {
	r := &benchResolver{rev: 1}
	h := newTestHub(Config{Stores: noStores{}, Resolver: r, Revisions: r})
	defer h.Close()
	s := h.NewStream()
	require.NoError(t, s.Create(context.Background(), createRequest(1, "a", "", 0)))
	broken := errors.New("broken")
	require.ErrorIs(t, s.Run(context.Background(), func(*Response) error { return broken }), broken)
	require.Equal(t, int64(1), h.Stats().Watchers)
	s.Close()
	require.Equal(t, Stats{}, h.Stats())
	require.NoError(t, s.Run(context.Background(), nil), "a closed stream has nothing to send")
}

// Stats and States report only the streams of clients, not those that kvd itself uses.
func TestStatsExcludeInternalStreams(t *testing.T) {
	r := &benchResolver{rev: 1}
	h := newTestHub(Config{Stores: noStores{}, Resolver: r, Revisions: r})
	defer h.Close()
	s := h.NewInnerStream()
	defer s.Close()
	require.NoError(t, s.Create(context.Background(), createRequest(1, "a", "", 0)))
	require.Equal(t, Stats{}, h.Stats())
	states, total := h.States(10)
	require.Empty(t, states)
	require.Zero(t, total)
}

// Closing the hub ends all streams immediately. Streams that are opened later are already closed.
func TestClosingHubEndsAllStreams(t *testing.T) {
	r := &benchResolver{rev: 1}
	h := newTestHub(Config{Stores: noStores{}, Resolver: r, Revisions: r})
	s := h.NewStream()
	require.NoError(t, s.Create(context.Background(), createRequest(1, "a", "", 0)))
	done := make(chan error)
	go func() { done <- s.Run(context.Background(), func(*Response) error { return nil }) }()
	h.Close()
	require.NoError(t, <-done)
	late := h.NewStream()
	require.ErrorIs(t, late.Create(context.Background(), createRequest(1, "a", "", 0)), ErrStreamClosed)
	require.NoError(t, late.Run(context.Background(), nil))
	late.Close()
	h.MapChanged()
	h.Close()
}

// If the sequencer is unreachable, only the first new watch waits for it.
func TestOnlyFirstWatchWaitsForUnreachableSequencer(t *testing.T) {
	r := &lostSequencer{}
	h := newTestHub(Config{Stores: noStores{}, Resolver: &benchResolver{}, Revisions: r})
	defer h.Close()
	m, err := h.now(context.Background())
	require.NoError(t, err)
	require.Equal(t, reading{revision: 1}, m, "of a store in which nothing was written, as in etcd")
	h.Opened(1, &kvdpb.Descriptor{Shard: 1, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1}, 0, 7)
	for range 20 {
		m, err := h.now(context.Background())
		require.NoError(t, err)
		require.Equal(t, reading{revision: 7}, m)
	}
	require.Equal(t, 1, r.asked)
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_, err = h.now(ctx)
	require.ErrorIs(t, err, context.Canceled)
}

func TestCanceledWatchDoesNotMakeOthersSkipTheSequencer(t *testing.T) {
	r := &lostSequencer{}
	h := newTestHub(Config{Stores: noStores{}, Resolver: &benchResolver{}, Revisions: r})
	defer h.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := h.now(ctx)
	require.ErrorIs(t, err, context.Canceled)
	_, err = h.now(t.Context())
	require.NoError(t, err)
	require.Equal(t, 2, r.asked)
}

type lostSequencer struct{ asked int }

func (l *lostSequencer) Current(context.Context) (ownership.Grant, error) {
	l.asked++
	return ownership.Grant{}, errors.New("no sequencer")
}

func (*lostSequencer) TryCurrent() (ownership.Grant, bool) { return ownership.Grant{}, false }

// If an owner writes below a revision that it has resolved, the member panics instead of delivering
// events out of order.
func TestWriteBelowResolvedRevisionPanics(t *testing.T) {
	w := newWorld(t, Config{Logger: zap.NewNop()})
	defer w.close()
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	require.NoError(t, w.stream("x").s.Create(context.Background(), createRequest(1, "a", "", 0)))
	w.dispatch()
	w.hub.local(1).onResponse(shard.Resolved{Shard: 1, Generation: 1, Span: keyspace.All(), Revision: 9})
	v := "v"
	w.write(5, map[string]*string{"a": &v})
	require.Panics(t, func() { w.apply(1, 1) })
}

// A ring buffer stays within its size limit by dropping whole revisions.
func TestEventRingBufferDropsOldestRevisionsWhenFull(t *testing.T) {
	s := newSegment(keyspace.Users(), &source{local: true})
	value := make([]byte, 100)
	for rev := int64(1); rev <= 1000; rev++ {
		var es []*entry
		for sub := range rev % 3 {
			es = append(es, testEntry(rev, sub, fmt.Sprintf("k%d", sub), value))
		}
		require.NoError(t, s.append(es, 5000))
		v := s.contents()
		require.LessOrEqual(t, len(v.entries)*(entryOverhead+100), 5000+2*(entryOverhead+100))
		if len(v.entries) > 0 {
			require.Greater(t, v.entries[0].rev, v.floor)
			require.Zero(t, v.entries[0].sub, "a revision was cut")
		}
	}
	// A revision that is larger than the ring buffer stays until the next revision arrives.
	require.NoError(t, s.append([]*entry{testEntry(2000, 0, "k", make([]byte, 9000))}, 5000))
	require.Len(t, s.contents().entries, 1)
	require.Error(t, s.append([]*entry{testEntry(1999, 0, "k", nil)}, 5000))
}

func testEntry(rev, sub int64, key string, value []byte) *entry {
	kv := kvOf(key, value, rev)
	e, ok := newEntry(rev, sub, kv, false)
	if !ok {
		panic("no user key")
	}
	return e
}

func TestWatchIsCountedAsSlowUntilItsClientReads(t *testing.T) {
	w := newWorld(t, Config{StreamBytes: 1})
	defer w.close()
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	st := w.stream("x")
	require.NoError(t, st.s.Create(context.Background(), &pb.WatchCreateRequest{Key: []byte("a")}))
	w.dispatch()
	st.blocked = true
	v := "v"
	for rev := int64(2); rev < 8; rev++ {
		w.write(rev, map[string]*string{"a": &v})
		w.apply(1, 1)
		w.dispatch()
	}
	require.Equal(t, int64(1), w.hub.Stats().Slow)
	require.Positive(t, w.hub.Stats().PendingEvents)
	st.blocked = false
	w.dispatch()
	require.Zero(t, w.hub.Stats().Slow)
	require.Zero(t, w.hub.Stats().PendingEvents)
	require.Equal(t, int64(6), w.hub.Stats().Events)
}
