package scheduler

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// cluster is a scheduler with the real cluster state, whose copies finish when a test says so.
type cluster struct {
	*Scheduler
	t     *testing.T
	state *clusterstate.State
	snap  Snapshot
	now   time.Duration
	next  time.Duration
}

// newCluster returns a cluster whose shards 2, 3, ... begin on the members 1, 2, ...
func newCluster(t *testing.T, members int, splitKeys ...string) *cluster {
	c := &cluster{Scheduler: New(), t: t, state: clusterstate.NewState(), snap: Snapshot{Down: map[uint64]time.Duration{}}}
	require.Zero(t, c.state.Apply(clusterstate.Command(testutil.InitCluster(t, clusterstate.FirstShards, members, splitKeys...))).Rejection)
	c.state.Elastic.Settings = &kvdpb.ClusterSettings{Replicas: new(uint32(3))}
	return c
}

func (c *cluster) snapshot() Snapshot {
	c.snap.View = c.state.View(nil, 1)
	return c.snap
}

// decide applies the scheduler's steps, and describes their operations.
func (c *cluster) decide() (what []string) {
	var steps []Step
	steps, c.next = c.Decide(c.snapshot(), c.now)
	for _, step := range steps {
		what = append(what, step.Operation.What)
		if step.Command != nil {
			res, _ := c.state.ApplyElastic(step.Command)
			require.Zero(c.t, res.Rejection, res.Reason)
			c.Report(step, res, nil)
		}
	}
	return what
}

// finish completes a shard's replica change.
func (c *cluster) finish(shard uint64) {
	if r := c.state.Shard(shard).Changing(); r.Joining {
		require.Zero(c.t, c.state.PromoteReplica(&kvdpb.PromoteReplica{Shard: shard, Replica: r.Replica}).Rejection)
	}
	if r := c.state.Shard(shard).Changing(); r != nil {
		require.Zero(c.t, c.state.DropReplica(&kvdpb.DropReplica{Shard: shard, Replica: r.Replica}).Rejection)
	}
}

func (c *cluster) merge() *Operation {
	op, err := c.Merge(2, 3, c.now)
	require.NoError(c.t, err)
	return op
}

func (c *cluster) list() (lines []string) {
	for _, op := range c.List(c.snapshot(), c.now).Operations {
		lines = append(lines, op.What+" | "+op.Waiting)
	}
	return lines
}

// disks gives every member the same free space, and every shard 100 bytes.
func (c *cluster) disks(free int64) *replication.Space {
	s := replication.NewSpace()
	for id := range c.state.Members {
		s.Disks[id] = replication.Disk{Free: free}
	}
	for id := range c.state.Shards {
		s.Shards[id] = 100
	}
	return s
}

var mergeStep = []string{"merge shard 3 into shard 2"}

func TestMergeHoldsItsShardsUntilItEnds(t *testing.T) {
	c := newCluster(t, 4, "m")
	op := c.merge()
	require.Same(t, op, c.merge(), "a repeated request joins the operation")
	_, err := c.Merge(3, 4, 0)
	require.ErrorContains(t, err, "shard 3 is busy")

	c.snap.Requested = true
	require.Equal(t, mergeStep, c.decide())
	require.Empty(t, c.decide(), "replica counts are uneven, but no rule takes the merge's shards")
	require.Equal(t, mergeStep[0]+" | ", c.list()[0])
	c.finish(3)
	require.Equal(t, mergeStep, c.decide())
	require.NotZero(t, op.Attempt)
	require.Nil(t, c.WithdrawMerge(2), "the merge has begun")
}

func TestMergeEndsIfItsMoveIsCanceledOrImpossible(t *testing.T) {
	for want, disturb := range map[string]func(*cluster){
		"m1 is not connected": func(c *cluster) { c.snap.Down[1] = 0 },
		"m1 lacks the space":  func(c *cluster) { c.snap.Space = func(bool) *replication.Space { return c.disks(99) } },
		"it was cancelled":    func(c *cluster) { c.WithdrawMerge(2) },
		"the move of shard 3 to m1 was aborted": func(c *cluster) {
			c.decide()
			c.snap.Down[1] = replication.LostAfter
			require.Equal(t, []string{"remove the replica of shard 3 on m1"}, c.decide())
		},
	} {
		c := newCluster(t, 4, "m")
		op := c.merge()
		disturb(c)
		c.decide()
		require.ErrorContains(t, op.Err, want)
		require.Contains(t, c.TakeEnded(), op)
	}
}

func TestMergeWaitsForARepair(t *testing.T) {
	c := newCluster(t, 4, "m")
	op := c.merge()
	c.snap.Down[4] = time.Hour
	require.Equal(t, []string{"move a replica of shard 3 from m4 to m1"}, c.decide())
	require.Empty(t, c.decide())
	require.Contains(t, c.list(), mergeStep[0]+" | shard 3 is busy: move m4 to m1: copying")
	c.finish(3)
	require.Equal(t, mergeStep, c.decide())
	require.NotZero(t, op.Attempt)
}

func TestMergeRepeatsAStepWhoseOutcomeIsUnknown(t *testing.T) {
	c := newCluster(t, 4, "m")
	c.merge()
	steps, _ := c.Decide(c.snapshot(), 0)
	c.Report(steps[0], nil, errors.New("timeout"))
	require.Equal(t, mergeStep, c.decide())
}

func TestNoCopyIsBasedOnAnOldMeasurement(t *testing.T) {
	c := newCluster(t, 6, "m")
	c.snap.Space = func(fresh bool) *replication.Space {
		if fresh {
			return c.disks(0)
		}
		return c.disks(1 << 40)
	}
	c.decide()
	c.now += settleFor
	require.Empty(t, c.decide())
	c.snap.Space = func(bool) *replication.Space { return c.disks(1 << 40) }
	require.NotEmpty(t, c.decide())
	require.EqualValues(t, 100, c.Running()[0].Bytes)
}

func TestReplicasMoveOnceTheyHaveBeenUnevenForAWhile(t *testing.T) {
	c := newCluster(t, 6, "m")
	require.Empty(t, c.decide())
	require.Equal(t, settleFor, c.next)
	require.Equal(t, []string{"even out replica counts | replicas move once they have been uneven for 10s"}, c.list())
	c.now = settleFor - 1
	require.Empty(t, c.decide())
	c.now = settleFor
	for range 2 {
		c.decide()
		for _, op := range c.Running() {
			c.finish(op.Shards[0])
		}
	}
	require.Empty(t, c.decide())
	require.Zero(t, c.next, "a balanced cluster needs no timer")
	require.Empty(t, c.list())
	ended := c.TakeEnded()
	require.Len(t, ended, 2)
	require.NoError(t, errors.Join(ended[0].Err, ended[1].Err))
}

func TestListStartsNothingAndLeavesTheTableUnchanged(t *testing.T) {
	c := newCluster(t, 4, "m")
	op := c.merge()
	c.snap.Down[1] = 0 // the next decision ends the merge
	before := *op
	c.list()
	require.Equal(t, before, *op)
	require.Equal(t, []*Operation{op}, c.Running())
	require.Empty(t, c.TakeEnded())
}

func TestListSaysWhyARepairCannotStart(t *testing.T) {
	c := newCluster(t, 3, "m")
	c.snap.Down[3] = time.Second
	require.Empty(t, c.decide())
	require.Equal(t, replication.LostAfter-time.Second, c.next)
	require.Equal(t, []string{"replace the replicas on m3 | repairs begin after 30m0s (repair-after-seconds)"}, c.list())
	c.snap.Down[3] = time.Hour
	require.Equal(t, []string{"replace a replica (2 shards) | every live member already has a replica of the shard"}, c.list())
	c.snap.Down[2] = 0
	require.Contains(t, c.list(), "replace a replica (2 shards) | the shard has lost quorum")
	c.state.Elastic.Settings.Repair = new(false)
	require.Contains(t, c.list(), "replace a replica (2 shards) | the setting repair is off")
}

func TestListAgreesWithTheStatusAboutSpace(t *testing.T) {
	c := newCluster(t, 4)
	space := c.disks(99)
	c.snap.Space, c.snap.Down[3] = func(bool) *replication.Space { return space }, time.Hour
	require.Contains(t, c.list(), "replace a replica (shard 2) | no member has the space for a new replica")
	require.Equal(t, "m3 has been down for at least 30m0s", c.List(c.snapshot(), 0).Operations[0].Reason)
	space.Disks[1] = replication.Disk{Free: 10, Stored: 100}
	delete(space.Disks, 4)
	require.Contains(t, c.list(), "replace a replica (shard 2) | the members that could receive it have not reported their disk space")
}

func TestListSaysWhyACopyHasStopped(t *testing.T) {
	const move = "move a replica of shard 2 from m3 to m4 | "
	c := newCluster(t, 4)
	space := c.disks(1 << 40)
	c.snap.Space, c.snap.Down[3] = func(bool) *replication.Space { return space }, time.Hour
	c.decide()
	require.Equal(t, move, c.list()[0])
	space.Stuck[replication.Copy{Shard: 2, Member: 4}] = true
	require.Contains(t, c.list(), move+"the copy does not fit on the disk of m4, or makes no progress")
	c.snap.Down[4] = 0
	require.Contains(t, c.list(), move+"m4 is down")
}

func TestListIncludesMovesForSpace(t *testing.T) {
	c := newCluster(t, 4)
	space := c.disks(1000)
	space.Disks[1], space.Held[replication.Copy{Shard: 2, Member: 1}] = replication.Disk{Free: 10, Stored: 100}, 100
	c.snap.Space = func(bool) *replication.Space { return space }
	require.Equal(t, []string{"move replicas to emptier members | it is about to start"}, c.list())
	c.state.Elastic.Settings.BalanceReplicas = new(false)
	require.Equal(t, []string{"move replicas off m1 | the setting balance-replicas is off"}, c.list())
}

func TestListIncludesSplitsThatExceedTheirRate(t *testing.T) {
	c := newCluster(t, 3, "m")
	v := c.state.View(nil, 1)
	settings := clusterstate.BalanceSettings(v.Settings)
	settings.SplitsPerMin = 1
	c.snap.Load = &Load{View: v, Observation: balance.Observation{Settings: settings,
		Shards: []balance.Shard{{ID: 2, Owner: 1, Bytes: 2 << 40, Middle: []byte("k")}, {ID: 3, Owner: 1, Bytes: 1 << 40, Middle: []byte("x")}}}}
	require.Len(t, c.decide(), 1)
	require.Contains(t, c.list(), "split shard 3 | the splits have reached the limit of max-splits-per-minute")
}

func TestLoadRulesLeaveShardsThatAreHeldOrHaveChanged(t *testing.T) {
	report := func(c *cluster) {
		v := c.state.View(nil, 1)
		c.snap.Load = &Load{View: v, Observation: balance.Observation{Settings: clusterstate.BalanceSettings(v.Settings),
			Shards: []balance.Shard{{ID: 2, Owner: 1, Bytes: 1 << 40, Middle: []byte("k")}}}}
	}
	c := newCluster(t, 4, "m")
	report(c)
	require.Len(t, c.decide(), 1)
	require.Equal(t, Split, c.Running()[0].Kind)

	c = newCluster(t, 4, "m")
	report(c)
	c.merge()
	require.Equal(t, mergeStep, c.decide())

	c = newCluster(t, 4, "m")
	report(c)
	require.Zero(t, c.state.PreferOwner(&kvdpb.PreferOwner{Shard: 2, Member: 2}).Rejection)
	require.Empty(t, c.decide())
}

func TestNeedsEscapeMemberNames(t *testing.T) {
	d := &kvdpb.Descriptor{Shard: 2, Replicas: []*kvdpb.Replica{{Member: 1, Replica: 1}, {Member: 2, Replica: 2}}}
	v := &clusterstate.View{
		Members: []*kvdpb.Member{{Id: 1, Name: "m1"}}, Departing: []*kvdpb.Member{{Id: 2, Name: "m2\x1b[2J"}},
		Map: clusterstate.NewMap(1, map[uint64]*kvdpb.Descriptor{2: d}), Settings: &kvdpb.ClusterSettings{},
	}
	needs := New().List(Snapshot{View: v}, 0).Operations
	require.Equal(t, `m2\x1b[2J is being removed`, needs[0].Reason)
}
