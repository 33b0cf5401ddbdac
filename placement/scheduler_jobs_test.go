package placement

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
)

// slowSplits reports a shard that is too large. Its splits last until their context ends.
type slowSplits struct {
	node                       *Node
	measured, splits, returned atomic.Int64
}

func (s *slowSplits) MeasureLoad(context.Context, bool) *scheduler.Load {
	s.measured.Add(1)
	v := s.node.View()
	return &scheduler.Load{View: v, Observation: balance.Observation{Settings: clusterstate.BalanceSettings(v.Settings),
		Shards: []balance.Shard{{ID: clusterstate.FirstShard, Owner: 1, Bytes: 1 << 40, Middle: []byte("k")}}}}
}

func (s *slowSplits) SplitAt(ctx context.Context, _ uint64, _ [][]byte) error {
	defer s.returned.Add(1)
	s.splits.Add(1)
	<-ctx.Done()
	return ctx.Err()
}

func TestSlowSplitDoesNotBlockTheScheduler(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.current(ctx, 1)
		ctx, cancel := context.WithCancel(ctx)
		var jobs sync.WaitGroup
		defer jobs.Wait()
		defer cancel()
		sources := map[uint64]*slowSplits{}
		for id := uint64(1); id <= 3; id++ {
			source := &slowSplits{node: c.node(id)}
			sources[id] = source
			jobs.Go(func() { source.node.ScheduleLoad(ctx, source) })
		}
		<-time.After(4 * loadEvery)

		leader := sources[c.node(1).SequencerMember()]
		for id, source := range sources {
			require.Equal(t, source == leader, source.measured.Load() > 0, "only the leader measures, member %d", id)
		}
		require.EqualValues(t, 1, leader.splits.Load())
		require.EqualValues(t, 1, leader.measured.Load(), "passes do not overlap")
		list, err := leader.node.ListOperations(ctx)
		require.NoError(t, err, "the loop is free")
		require.Contains(t, list.Operations[0].What, "split shard")

		cancel()
		jobs.Wait()
		require.EqualValues(t, 1, leader.returned.Load(), "ScheduleLoad waits for its last run")
		require.Contains(t, leader.node.Decisions()[0].What, "which failed")
	})
}

func TestIdleClusterIsPolledLessOften(t *testing.T) {
	var l idleBackoff
	now, view, uses := time.Unix(1, 0), &clusterstate.View{}, uint64(0)
	looks := func(d time.Duration) (n int) {
		for range d / loadEvery {
			now = now.Add(loadEvery)
			if l.due(now, view, uses) {
				n++
			}
		}
		return n
	}
	require.Equal(t, 13, looks(time.Minute+loadEvery), "at each tick of the first minute")
	require.Equal(t, 10, looks(10*time.Minute), "then once a minute")
	uses++
	require.Equal(t, 12, looks(time.Minute), "a request ends the backoff")
	looks(time.Hour)
	view = &clusterstate.View{}
	require.Equal(t, 12, looks(time.Minute), "and so does a change of the cluster")
}

func TestSchedulerKeepsOnlyItsMostRecentDecisions(t *testing.T) {
	n := &Node{scheduler: &schedulerLoop{}}
	require.Empty(t, n.Decisions())
	for i := range maxDecisions + 5 {
		n.scheduler.recent.note(time.Now().Add(-time.Minute), fmt.Sprint(i))
	}
	all := n.Decisions()
	require.Len(t, all, maxDecisions)
	require.Equal(t, fmt.Sprint(maxDecisions+4), all[0].What)
	require.Equal(t, fmt.Sprint(maxDecisions+3), all[1].What)
	require.EqualValues(t, 60, all[1].SecondsAgo)
}
