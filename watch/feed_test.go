package watch

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A member without replicas serves history, previous values, progress notifications and compaction
// errors like any other member.
func TestMemberWithoutReplicasServesWatches(t *testing.T) {
	c := newCluster(t, Config{RingBytes: 3000, WindowBytes: 300})
	defer c.close()
	c.addShard(1, "", "m")
	c.addShard(2, "m", "")
	for i := range 100 {
		v := fmt.Sprintf("value %d", i)
		c.write(map[string]*string{"a": &v, "n": &v})
	}
	old := c.watch(c.far, "a", "z", 2, true, false)
	key := c.watch(c.far, "n", "", 50, true, false)
	now := c.watch(c.far, "n", "", 0, false, false)
	for i := range 100 {
		v := fmt.Sprintf("later %d", i)
		c.write(map[string]*string{"a": &v})
	}
	last := c.write(map[string]*string{"n": nil})
	c.finish(old, last)
	c.finish(key, last)
	c.finish(now, last)

	// A progress request gets its response once the member has received all events.
	got := make(chan Response, 10)
	s := c.far.NewStream()
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = s.Run(ctx, func(r *Response) error {
			got <- *r
			return nil
		})
	}()
	require.NoError(t, s.Create(ctx, &pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("z")}))
	require.True(t, (<-got).Created)
	require.NoError(t, s.Progress(ctx))
	r := <-got
	require.Equal(t, InvalidWatchID, r.WatchID)
	require.Equal(t, last, r.Revision)

	// Compact only the stores, without telling the sequencer. The watch must learn of the
	// compaction from the other member's store.
	c.mu.Lock()
	for _, sh := range c.mu.world.shards {
		sh.compacted = 60
	}
	c.mu.Unlock()
	require.NoError(t, s.Create(ctx, &pb.WatchCreateRequest{Key: []byte("n"), StartRevision: 20}))
	require.True(t, (<-got).Created)
	r = <-got
	require.True(t, r.Canceled)
	require.Equal(t, int64(60), r.CompactRevision)
	cancel()
	<-done
	s.Close()
}

// A watch on a member without replicas covers a busy shard and an idle shard, whose Raft log grows
// without events. The member that has the replicas does not watch the idle shard itself. The watch
// must still advance, because that member reports the idle shard's applied index.
func TestWatchOnRemoteShardsAdvancesWhileOneShardIsIdle(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.mu.world.sole = false // so that every event needs a query
	c.addShard(1, "", "m")
	c.addShard(2, "m", "")
	v := "v"
	c.write(map[string]*string{"z": &v})
	all := c.watch(c.far, "a", "~", 0, false, false)
	require.Eventually(t, func() bool { return c.hub.interest.Load() == 2 }, time.Minute, time.Millisecond, "both are followed")
	last := int64(0)
	for i := range 5 {
		c.idle(2)
		last = c.write(map[string]*string{"a": &v})
		require.Eventually(t, func() bool {
			all.mu.Lock()
			defer all.mu.Unlock()
			return len(all.got) > i
		}, 20*time.Second, time.Millisecond)
	}
	c.finish(all, last)
}

// A Follow call for a shard whose replica is assigned to the member but not open yet, as after a
// split, must wait for the replica instead of failing.
func TestRemoteEventStreamWaitsForReplicaBeingCreated(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.addShard(1, "", "m")
	c.mu.Lock()
	s := c.mu.world.addShard(2, "m", "")
	c.mu.Unlock()
	follow := func() (*kvdpb.FollowFrame, error) {
		stream, err := kvdpb.NewFeedClient(c.conn).Follow(context.Background(),
			&kvdpb.FollowRequest{Shard: 2, Start: []byte("\x01m"), End: []byte("\x01z"), From: 1})
		require.NoError(t, err)
		return stream.Recv()
	}
	go func() {
		for c.hub.interest.Load() == 0 {
			runtime.Gosched()
		}
		c.mu.Lock()
		s.opened = true
		c.mu.Unlock()
		c.hub.Opened(2, s.desc, 0, 1)
	}()
	frame, err := follow()
	require.NoError(t, err)
	require.Equal(t, s.desc.Generation, frame.Generation)
}

// The stream of events from another member stays open only while at least one watch needs it.
func TestRemoteEventStreamClosesWhenLastWatchEnds(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.addShard(1, "", "")
	feeds := func() int {
		c.far.feeds.mu.Lock()
		defer c.far.feeds.mu.Unlock()
		return len(c.far.feeds.mu.open)
	}
	require.Zero(t, feeds())
	a := c.watch(c.far, "a", "", 0, false, false)
	b := c.watch(c.far, "b", "c", 0, false, false)
	require.Equal(t, 1, feeds(), "one feed for all watches")
	a.stop()
	require.Equal(t, 1, feeds())
	b.stop()
	require.Eventually(t, func() bool { return feeds() == 0 }, time.Minute, time.Millisecond)
	require.Eventually(t, func() bool { return c.hub.interest.Load() == 0 }, time.Minute, time.Millisecond)
}

// Follow and Read reject key ranges that no local replica covers, and invalid arguments.
func TestMemberRefusesToStreamEventsOfInvalidOrUnservedRanges(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.addShard(1, "", "m")
	client := kvdpb.NewFeedClient(c.conn)
	for _, tc := range []struct {
		shard      uint64
		start, end string
		code       codes.Code
	}{
		{1, "\x01a", "\x01z", codes.FailedPrecondition},
		{2, "\x01a", "\x01b", codes.FailedPrecondition},
		{1, "\x01n", "\x01z", codes.FailedPrecondition},
		{1, "\x01b", "\x01a", codes.InvalidArgument},
		{1, "", "", codes.InvalidArgument},
		{1, "\x01a", "\x02a", codes.InvalidArgument},
	} {
		stream, err := client.Follow(context.Background(), &kvdpb.FollowRequest{Shard: tc.shard, Start: []byte(tc.start), End: []byte(tc.end), From: -5})
		require.NoError(t, err)
		_, err = stream.Recv()
		require.Equal(t, tc.code, status.Code(err), "%+v: %v", tc, err)
		read, err := client.Read(context.Background(), &kvdpb.FeedReadRequest{Shard: tc.shard, Start: []byte(tc.start), End: []byte(tc.end), From: 1, To: 5})
		require.NoError(t, err)
		_, err = read.Recv()
		require.Equal(t, tc.code, status.Code(err), "%+v: %v", tc, err)
	}
	read, err := client.Read(context.Background(), &kvdpb.FeedReadRequest{Shard: 1, Start: []byte("\x01a"), End: []byte("\x01b"), From: 0, To: 5})
	require.NoError(t, err)
	_, err = read.Recv()
	require.Equal(t, codes.InvalidArgument, status.Code(err))
}

// A member that begins to shut down ends the event streams that it serves and rejects new ones, so
// that other members switch to another replica before it falls behind. It still serves reads of
// history.
func TestStoppingMemberEndsEventStreamsToOtherMembers(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.addShard(1, "", "")
	client := kvdpb.NewFeedClient(c.conn)
	follow := func() grpc.ServerStreamingClient[kvdpb.FollowFrame] {
		stream, err := client.Follow(context.Background(), &kvdpb.FollowRequest{Shard: 1, Start: []byte("\x01a"), End: []byte("\x01b"), From: 1})
		require.NoError(t, err)
		return stream
	}
	fed := follow()
	_, err := fed.Recv()
	require.NoError(t, err)
	c.hub.StopFeeding()
	for err == nil {
		_, err = fed.Recv()
	}
	require.Equal(t, codes.Unavailable, status.Code(err), "%v", err)
	_, err = follow().Recv()
	require.Equal(t, codes.Unavailable, status.Code(err), "%v", err)
}

// FuzzFeedFrame passes arbitrary messages from another member to a segment. Each message must
// either be rejected or keep the events in revision order, and must never cause a panic.
func FuzzFeedFrame(f *testing.F) {
	seed := func(fr *kvdpb.FollowFrame) {
		b, err := proto.Marshal(fr)
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	seed(&kvdpb.FollowFrame{Generation: 1, Applied: 5, Resolved: 9, Events: []*kvdpb.FeedEvent{
		{Revision: 3, Key: []byte("\x01a"), Value: []byte("v"), Create: 3, Version: 1},
		{Revision: 4, Key: []byte("\x01a"), Tombstone: true, Prev: &kvdpb.FeedValue{Value: []byte("v"), Mod: 3}},
	}})
	seed(&kvdpb.FollowFrame{Jump: true, Resolved: 1 << 62})
	seed(&kvdpb.FollowFrame{Events: []*kvdpb.FeedEvent{{Revision: -1, Key: []byte("\x01a")}, nil}})
	seed(&kvdpb.FollowFrame{Events: []*kvdpb.FeedEvent{{Revision: 5, Key: []byte("\x01a")}, {Revision: 4, Key: []byte("\x01a")}}})
	seed(&kvdpb.FollowFrame{Events: []*kvdpb.FeedEvent{{Revision: 5, Key: []byte("\x02a")}}})
	h := newTestHub(Config{Stores: noStores{}, Resolver: &benchResolver{}, Revisions: &benchResolver{}, manual: true})
	f.Cleanup(h.Close)
	f.Fuzz(func(t *testing.T, data []byte) {
		var frame kvdpb.FollowFrame
		if proto.Unmarshal(data, &frame) != nil {
			return
		}
		s := newSegment(keyspace.Users(), h.newSource(7, false))
		s.source.mu.segments = []*segment{s}
		for first := true; ; first = false {
			before := s.resolved()
			err := h.feeds.take(t.Context(), s, &frame, first)
			v := s.contents()
			require.GreaterOrEqual(t, v.resolved, before)
			for i, e := range v.entries {
				require.True(t, s.span.Contains(e.key))
				require.LessOrEqual(t, e.rev, v.resolved)
				require.True(t, i == 0 || !e.before(v.entries[i-1]))
			}
			if err != nil || !first {
				return
			}
		}
	})
}

// fixedMap is a range map of one shard.
type fixedMap struct{ d *kvdpb.Descriptor }

func (m fixedMap) Overlapping(keyspace.Span) []*kvdpb.Descriptor { return []*kvdpb.Descriptor{m.d} }

// A member whose replica is being moved away streams events from another member without waiting for
// a local replica. It prefers members whose replicas are voting and are not being removed.
func TestRemoteEventsAreStreamedFromVotingReplicasFirst(t *testing.T) {
	d := &kvdpb.Descriptor{Shard: 7, Start: keyspace.Min(), End: keyspace.Max(), Replicas: []*kvdpb.Replica{
		{Member: 1, Replica: 1, Leaving: true}, {Member: 2, Replica: 2}, {Member: 3, Replica: 3, Leaving: true},
		{Member: 4, Replica: 4, NonVoting: true}, {Member: 5, Replica: 5},
	}}
	h := &Hub{cfg: withTestDefaults(Config{})}
	h.cfg.MemberID, h.cfg.Map = 1, func() RangeMap { return fixedMap{d} }
	f, s := &feeds{hub: h}, &segment{span: keyspace.All(), source: &source{shard: 7}}
	require.False(t, f.isReplica(s), "it is gone from here before the range map says so")
	var picked []uint64
	for attempt := range 8 {
		member, err := f.pick(s, attempt)
		require.NoError(t, err)
		picked = append(picked, member)
	}
	require.Equal(t, []uint64{2, 5, 3, 4, 2, 5, 3, 4}, picked)
	h.cfg.Leaves = func(member uint64) bool { return member == 2 }
	member, err := f.pick(s, 0)
	require.NoError(t, err)
	require.EqualValues(t, 5, member, "a member that is stopping comes last")
	h.cfg.MemberID = 2
	require.True(t, f.isReplica(s), "its own replica will feed it soon")
	s.source.shard = 8
	_, err = f.pick(s, 0)
	require.ErrorIs(t, err, errNoPeer)
}

// A revision that is too large for one message reaches a member without replicas in several chunks.
func TestMemberWithoutReplicasReceivesAllEventsOfHugeTransaction(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.addShard(1, "", "")
	w := c.watch(c.far, "a", "z", 0, true, false)
	value, puts, deletes := string(make([]byte, 1<<20)), map[string]*string{}, map[string]*string{}
	for i := range maxFrameBytes>>20 + 1 {
		puts[fmt.Sprint("k", i)], deletes[fmt.Sprint("k", i)] = &value, nil
	}
	c.write(puts)
	c.write(deletes)
	c.finish(w, c.write(map[string]*string{"b": new("after")}))
}

// A replaced segment lacks the events that its replica applies later. If its feed reported their
// Raft index, the receiver would accept an owner's resolved revision and skip those events.
func TestFeedOfReplacedSegmentReportsNoIndexBeyondItsEvents(t *testing.T) {
	w := newWorld(t, Config{})
	defer w.close()
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	w.hub.interest.Add(1)
	old := w.hub.topology.Load().segments[0]
	w.write(2, map[string]*string{"a": new("before")})
	w.split("m", 2)
	w.write(3, map[string]*string{"a": new("after")})
	w.apply(1, 3)
	for _, sent := range []int64{0, 1, 2} {
		frame, _, err := (&feedServer{hub: w.hub}).frame(old, old.span, &cursor{rev: sent}, true)
		require.NoError(t, err)
		require.EqualValues(t, 2, frame.Resolved)
		require.Less(t, frame.Applied, uint64(3))
	}
}

// A canceled feed may still hold its first message when the next feed is already running. That
// message must not reset the applied index, which the new sender would not repeat.
func TestCanceledFeedDoesNotOverwriteItsSuccessor(t *testing.T) {
	w := newWorld(t, Config{})
	defer w.close()
	s := newSegment(keyspace.Users(), w.hub.newSource(7, false))
	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, w.hub.feeds.take(t.Context(), s, &kvdpb.FollowFrame{Generation: 1, Applied: 9}, true))
	err := w.hub.feeds.take(canceled, s, &kvdpb.FollowFrame{Generation: 1, Applied: 8}, true)
	require.EqualValues(t, 9, s.source.mu.applied)
	require.ErrorIs(t, err, context.Canceled)
}

// A replica that skips a split and a merge by installing a snapshot keeps its segment. Its feeds
// must end, because their receivers would ignore all owner responses of the new generation.
func TestFeedEndsWhenOnlyTheGenerationChanges(t *testing.T) {
	c := newCluster(t, Config{})
	defer c.close()
	c.addShard(1, "", "")
	d := c.Overlapping(keyspace.Users())[0]
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	stream, err := kvdpb.NewFeedClient(c.conn).Follow(ctx, &kvdpb.FollowRequest{Shard: 1, Start: d.Start, End: d.End, From: 1})
	require.NoError(t, err)
	_, err = stream.Recv()
	require.NoError(t, err)
	d.Generation += 2
	c.hub.Restored(1, d, 5, 1)
	for err == nil {
		_, err = stream.Recv()
	}
	require.ErrorIs(t, err, io.EOF)
}
