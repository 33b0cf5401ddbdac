package watch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A new feed discards the owner's queued responses. A watch that was waiting for one of them must
// query the owner again, even if the feed brings no events.
func TestWatchContinuesWhenFeedConnectsAfterOwnerResponded(t *testing.T) {
	var remote fixedMap
	st := &story{world: newWorld(t, Config{Map: func() RangeMap { return remote }})}
	defer st.close()
	st.addShard(1, "", "m")
	idle := st.addShard(2, "m", "")
	remote.d = idle.desc
	st.openReplica(1, 0)
	connect := func() {
		frame := &kvdpb.FollowFrame{Generation: 1, Resolved: 1, Applied: uint64(len(idle.log))}
		require.NoError(t, st.hub.feeds.take(t.Context(), st.hub.topology.Load().segments[1], frame, true))
		st.dispatch()
	}
	respond := func() {
		require.Len(t, st.open, 1, "the owner must be queried")
		st.open[0].respond(st.resolved(2))
		st.endRound(st.open[0])
		st.dispatch()
	}
	connect()
	require.NoError(t, st.stream("x").s.Create(t.Context(), createRequest(1, "a", "z", 0)))

	// The feed breaks, and misses a log entry without events.
	idle.log = append(idle.log, logEntry{})
	st.write(2, map[string]*string{"a": new("v")})
	st.apply(1, 1)
	st.dispatch()
	respond()
	require.Equal(t, "x: watch 1 @1 created\n", st.news())

	connect()
	respond()
	require.Equal(t, "x: watch 1 @2 2:a=v\n", st.news())
}

// A group whose wait has timed out must not rely on another group's wait for the same revision,
// which would not wake it.
func TestGroupQueriesOwnersAfterItsOwnWaitExpired(t *testing.T) {
	var tracker revisionTracker
	tracker.init(true)
	tracker.timeout = time.Minute
	sched := newScheduler(0)
	first, second := sched.newTask(func() {}), sched.newTask(func() {})
	require.Equal(t, coming, tracker.await(5, first, false))
	tracker.expire(time.Now().Add(time.Hour))
	tracker.mu.cooldownUntil = time.Time{}
	require.Equal(t, coming, tracker.await(5, second, false))
	require.Equal(t, coming, tracker.await(5, second, true))
	require.Equal(t, unknown, tracker.await(5, first, true))
}
