package watch

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// fedWorld is a hub without replicas whose feeds the test supplies. Its shards start at the keys a,
// b and c. One watch covers the first two.
type fedWorld struct{ *world }

func (w *fedWorld) Overlapping(keyspace.Span) (all []*kvdpb.Descriptor) {
	for _, s := range w.shards {
		all = append(all, s.desc)
	}
	return all
}

// runFed runs a test in virtual time, after the watch has received enough revisions to wait for
// gaps.
func runFed(t *testing.T, test func(t *testing.T, w *fedWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &fedWorld{}
		w.world = newWorld(t, Config{Map: func() RangeMap { return w }})
		defer w.close()
		w.addShard(1, "", "b")
		w.addShard(2, "b", "c")
		w.addShard(3, "c", "")
		w.hub.MapChanged()
		for _, s := range w.hub.topology.Load().segments {
			require.NoError(t, w.hub.feeds.take(t.Context(), s, &kvdpb.FollowFrame{Generation: 1, Resolved: 1}, true))
		}
		w.hub.resolve.roundTime.Store(int64(maxFeedWait))
		require.NoError(t, w.stream("x").s.Create(t.Context(), createRequest(1, "a", "c", 0)))
		for range denseRevisions {
			w.rev++
			w.feed("a", w.rev, 1)
		}
		w.expect(w.rev, false)
		test(t, w)
	})
}

func (w *fedWorld) segment(key string) *segment {
	return w.hub.topology.Load().covering(keyspace.UserSpan([]byte(key), nil))[0]
}

func frameOf(key string, rev, revisionEvents int64) *kvdpb.FollowFrame {
	event := &kvdpb.FeedEvent{Revision: rev, Key: keyspace.User([]byte(key)), RevisionEvents: revisionEvents}
	return &kvdpb.FollowFrame{Generation: 1, Resolved: rev, Events: []*kvdpb.FeedEvent{event}}
}

func (w *fedWorld) feed(key string, rev, revisionEvents int64) {
	require.NoError(w.t, w.hub.feeds.take(w.hub.ctx, w.segment(key), frameOf(key, rev, revisionEvents), false))
	w.dispatch()
}

func (w *fedWorld) elapse(d time.Duration) {
	<-time.After(d)
	w.hub.revisions.expire(time.Now())
	w.dispatch()
}

func (w *fedWorld) expect(delivered int64, querying bool) {
	got := w.stream("x").got
	require.Equal(w.t, delivered, got[len(got)-1].Revision)
	require.Equal(w.t, querying, len(w.open) > 0, "owners are queried")
}

func TestFeedsResolveEachOtherWithoutQueries(t *testing.T) {
	runFed(t, func(_ *testing.T, w *fedWorld) {
		w.feed("a", w.rev+3, 1)
		w.expect(w.rev, false)
		w.feed("b", w.rev+1, 1)
		w.expect(w.rev+1, false)
		w.feed("c", w.rev+2, 1)
		w.elapse(time.Hour)
		w.expect(w.rev+3, false)
	})
}

func TestPartOfRevisionFromFeedNeedsQuery(t *testing.T) {
	// 0 comes from a cross-shard transaction or an older release, and 2 from a shard that has
	// split.
	for _, revisionEvents := range []int64{0, 2, -1} {
		runFed(t, func(_ *testing.T, w *fedWorld) {
			w.feed("a", w.rev+1, revisionEvents)
			w.expect(w.rev, true)
		})
	}
}

func TestRevisionsWithoutFeedDelayWatchOnlyOnce(t *testing.T) {
	runFed(t, func(_ *testing.T, w *fedWorld) {
		w.rev += 2
		w.feed("a", w.rev, 1)
		w.elapse(maxFeedWait)
		w.expect(w.rev-2, true)
		for _, round := range slices.Clone(w.open) {
			round.respond(w.resolved(2))
			w.endRound(round)
		}
		w.dispatch()
		w.expect(w.rev, false)
		w.feed("a", w.rev+2, 1)
		w.expect(w.rev, true)
	})
}

func TestSlowFeedOfOtherKeysDoesNotExtendWait(t *testing.T) {
	runFed(t, func(_ *testing.T, w *fedWorld) {
		w.feed("a", w.rev+3, 1)
		w.elapse(maxFeedWait / 2)
		w.feed("c", w.rev+1, 1)
		w.expect(w.rev, false)
		w.elapse(maxFeedWait / 2)
		w.expect(w.rev, true)
	})
}

// A feed is canceled shortly after its segment has ended, and can bring a message in between.
func TestFeedOfEndedSegmentCompletesNoRevision(t *testing.T) {
	runFed(t, func(t *testing.T, w *fedWorld) {
		ended := w.segment("a")
		w.split("am", 4)
		w.hub.MapChanged()
		err := w.hub.feeds.take(t.Context(), ended, frameOf("a", w.rev+1, 1), false)
		require.Equal(t, w.rev, w.hub.revisions.end(w.rev))
		require.ErrorIs(t, err, errMoved)
	})
}
