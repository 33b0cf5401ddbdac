package watch

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/memlimit"
)

func tenantWorld(t *testing.T) (*world, *memlimit.Budget) {
	budget := memlimit.NewPools(32 << 20).Open() // 2 MiB of events and 4 MiB of sessions
	w := newWorld(t, Config{Memory: budget})
	t.Cleanup(w.close)
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	return w, budget
}

// The events queued for clients that do not read must stay within the tenant's memory budget, and
// no event may be lost.
func TestQueuedEventsStayWithinMemoryBudget(t *testing.T) {
	const streams, last = 20, 60
	w, budget := tenantWorld(t)
	value := strings.Repeat("v", 200<<10)
	for rev := int64(2); rev <= last; rev++ {
		w.write(rev, map[string]*string{"k": &value})
	}
	w.apply(1, last)
	for i := range int64(streams) {
		st := w.stream(fmt.Sprint(i))
		st.blocked = true
		require.NoError(t, st.s.Create(t.Context(), createRequest(1, "k", "", 2+i)))
		w.dispatch()
	}
	require.Greater(t, budget.Events.Bytes(), int64(1<<20))
	require.Less(t, budget.Events.Bytes(), int64(4<<20))

	w.stream("0").s.Close()
	for _, st := range w.streams {
		st.blocked = false
	}
	w.dispatch()
	for i := int64(1); i < streams; i++ {
		next := 2 + i
		for _, r := range w.stream(fmt.Sprint(i)).got {
			for _, ev := range r.Events() {
				require.Equal(t, next, ev.Kv.ModRevision)
				next++
			}
		}
		require.EqualValues(t, last+1, next)
	}
	require.Zero(t, budget.Events.Bytes())
}

func TestFairQueuingAppliesOnlyToWatchesThatAreFarBehind(t *testing.T) {
	var taken, released int
	w := newWorld(t, Config{WindowBytes: 64 << 10, AwaitTurn: func(context.Context) (func(), error) {
		taken++
		return func() { released++ }, nil
	}})
	t.Cleanup(w.close)
	w.addShard(1, "", "")
	w.openReplica(1, 0)
	const last = 20
	value := strings.Repeat("v", 40<<10)
	for rev := int64(2); rev <= last; rev++ {
		w.write(rev, map[string]*string{"k": &value})
	}
	w.apply(1, last)

	require.NoError(t, w.stream("short").s.Create(t.Context(), createRequest(1, "k", "", last)))
	w.dispatch()
	require.Zero(t, taken)

	require.NoError(t, w.stream("long").s.Create(t.Context(), createRequest(1, "k", "", 2)))
	w.dispatch()
	require.Greater(t, taken, 5)
	require.Equal(t, taken, released)
}

func TestWatchesStayWithinMemoryBudget(t *testing.T) {
	w, budget := tenantWorld(t)
	st, key := w.stream("a"), strings.Repeat("k", 100<<10)
	for id := range int64(20) {
		require.NoError(t, st.s.Create(t.Context(), createRequest(id+1, key, "", 0)))
	}
	w.dispatch()
	require.False(t, st.got[0].Canceled)
	require.Contains(t, st.got[19].CancelReason, "share of this member's memory")
	before := budget.Sessions.Bytes()
	require.NoError(t, st.s.Cancel(t.Context(), 1))
	require.Less(t, budget.Sessions.Bytes(), before)
	st.s.Close()
	require.Zero(t, budget.Bytes())
}

func TestPreviousValuesStayWithinMemoryBudget(t *testing.T) {
	const keys = 40 // 20 MiB, of which one revision may have 8
	value := strings.Repeat("v", 512<<10)
	for _, oneRevision := range []bool{false, true} {
		w, budget := tenantWorld(t)
		rev, all := int64(1), map[string]*string{}
		for i := range keys {
			rev++
			w.write(rev, map[string]*string{fmt.Sprint("k", i): &value})
			all[fmt.Sprint("k", i)] = nil
		}
		w.apply(1, keys)
		with, without := w.stream("with"), w.stream("without")
		req := createRequest(1, "k", "l", rev+1)
		require.NoError(t, without.s.Create(t.Context(), req))
		req.PrevKv = true
		require.NoError(t, with.s.Create(t.Context(), req))
		w.dispatch()
		if oneRevision {
			w.write(rev+1, all)
		} else {
			for i := range int64(keys) {
				w.write(rev+1+i, map[string]*string{fmt.Sprint("k", i): nil})
			}
		}
		w.apply(1, 2*keys)
		with.blocked = true
		w.dispatch()
		require.Less(t, budget.Events.Bytes(), int64(8<<20))
		with.blocked = false
		w.dispatch()

		events := func(st *simStream) (all []*mvccpb.Event) {
			for _, r := range st.got {
				all = append(all, r.Events()...)
			}
			return all
		}
		require.Len(t, events(without), keys)
		for _, e := range w.hub.topology.Load().segments[0].contents().entries {
			require.Nil(t, e.prev.Load().GetPrevKv(), "the ring buffer keeps no large previous value")
		}
		if oneRevision {
			require.Empty(t, events(with))
			require.Equal(t, errPrevsTooLarge.Error(), with.got[len(with.got)-1].CancelReason)
			continue
		}
		require.Len(t, events(with), keys)
		for i, ev := range events(with) {
			require.Equal(t, rev+1+int64(i), ev.Kv.ModRevision)
			require.Equal(t, mvccpb.Event_DELETE, ev.Type)
			require.Len(t, ev.PrevKv.Value, len(value))
		}
	}
}
