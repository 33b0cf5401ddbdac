package scheduler

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// sizedCluster is a cluster whose shards have 100 bytes each.
type sizedCluster struct {
	*clusterstate.State
	t *testing.T
	// disks holds the disk size of each member that responds.
	disks map[uint64]int64
	stuck map[replication.Copy]bool
	// down is a member that is down. If silent is set, its last report of space has expired.
	down   uint64
	silent bool
	quota  int64
	// lost is a zone that has been down for too long.
	lost     string
	failures replication.Failures
	// hung is a member whose disk hangs.
	hung uint64
	now  time.Time
}

func newSizedCluster(t *testing.T, members, shards int, disk int64) *sizedCluster {
	stored := evenState(t, members, shards).Proto()
	stored.Level, stored.ReplicasScale = uint32(version.Level10), true
	state, err := clusterstate.StateFromProto(stored)
	require.NoError(t, err)
	c := &sizedCluster{State: state, t: t, disks: map[uint64]int64{}}
	for id := range c.Members {
		c.disks[id] = disk
	}
	return c
}

func (c *sizedCluster) view() *clusterstate.View { return c.View(nil, 1) }

func (c *sizedCluster) replicasOn(member uint64) int {
	return clusterstate.ReplicasOn(c.Shards, member)
}

func (c *sizedCluster) add(id uint64, disk int64, learner bool) {
	addMembers(c.t, c.State, id)
	c.disks[id] = disk
	if learner {
		c.Members[id].Learner, c.Members[id].Votes = true, false
	}
}

func (c *sizedCluster) snapshot() Snapshot {
	space := replication.NewSpace()
	space.Stuck = c.stuck
	stored := map[uint64]int64{}
	for _, d := range c.Shards {
		space.Shards[d.Shard] = 100
		for _, r := range d.Replicas {
			if !r.Joining {
				space.Held[replication.Copy{Shard: d.Shard, Member: r.Member}] = 100
				stored[r.Member] += 100
			}
		}
	}
	gone := func(id uint64) bool { return c.lost != "" && c.Members[id].GetZone() == c.lost }
	for id, size := range c.disks {
		if id == c.hung {
			space.AddReport(id, &kvdpb.MemberReport{DiskHung: true})
		} else if !gone(id) && (id != c.down || !c.silent) {
			space.Disks[id] = replication.Disk{Free: size, Quota: c.quota}.With(stored[id])
		}
	}
	c.failures.Observe(space, c.now)
	snap := snapshotOf(c.view(), func(id uint64) bool { return id != c.down }, gone)
	snap.Space = func(bool) *replication.Space { return space }
	return snap
}

func (c *sizedCluster) plan() *ShardPlan { return New().newRound(new(c.snapshot()), 0).plan }

func (c *sizedCluster) decide() []*kvdpb.PlacementCommand {
	return commandsOf(New().Decide(c.snapshot(), 0))
}

// settle runs the scheduler until it has nothing to do, and checks that it overfills no disk.
func (c *sizedCluster) settle() {
	for range 100 {
		commands := c.decide()
		if len(commands) == 0 {
			return
		}
		begin(c.t, c.State, commands)
		for id, size := range c.disks {
			require.LessOrEqual(c.t, int64(100*c.replicasOn(id)), size, "member %d", id)
		}
		for _, d := range c.Shards {
			carryOut(c.State, d)
		}
	}
	c.t.Fatal("the scheduler never settles")
}

func TestReplicaCountRisesOnlyIfAllCopiesFit(t *testing.T) {
	c := newSizedCluster(t, 4, 8, 700)
	c.add(5, 700, false)
	delete(c.disks, 5)
	require.Empty(t, c.decide(), "the new member has not reported its disk")
	c.disks[5] = 700
	c.settle()
	require.Equal(t, 3, c.view().WantedReplicas())
	require.Equal(t, 4, c.replicasOn(5), "the fifth member relieves the others instead")

	for id := range c.disks {
		c.disks[id] = 1000
	}
	c.settle()
	for id := range c.disks {
		require.Equal(t, 8, c.replicasOn(id))
	}
}

func TestBalancingLeavesHeadroomOnSmallDisk(t *testing.T) {
	c := newSizedCluster(t, 3, 8, 10000)
	c.add(4, 300, false)
	c.settle()
	require.Equal(t, 1, c.replicasOn(4))
}

func TestFullMemberIsRelievedUnlessTheOperatorObjects(t *testing.T) {
	c := newSizedCluster(t, 4, 8, 10000)
	require.Empty(t, c.decide())
	c.disks[1] = 600
	c.Elastic.Settings = &kvdpb.ClusterSettings{BalanceReplicas: new(bool)}
	require.Empty(t, c.decide())

	c.Elastic.Settings = nil
	c.PreferOwner(&kvdpb.PreferOwner{Shard: clusterstate.FirstShard, Member: 1})
	c.settle()
	require.Equal(t, 3, c.replicasOn(1))
	require.NotNil(t, c.Shards[clusterstate.FirstShard].ReplicaOn(1))
}

func TestStuckRepairMovesToMemberWithSpace(t *testing.T) {
	c := newSizedCluster(t, 3, 1, 1000)
	c.add(4, 1000, false)
	c.RemoveMember(&kvdpb.RemoveMember{Id: 3})
	begin(t, c.State, c.decide())
	c.stuck = map[replication.Copy]bool{{Shard: clusterstate.FirstShard, Member: 4}: true}
	require.Empty(t, c.decide(), "there is no better place")
	require.Equal(t, 1, c.replicasOn(3), "the removed member keeps its replica")

	c.add(5, 1000, false)
	begin(t, c.State, c.decide())
	carryOut(c.State, c.Shards[clusterstate.FirstShard])
	c.stuck = nil // the receiver forgets a canceled copy
	c.settle()
	require.Equal(t, []int{0, 0, 1}, []int{c.replicasOn(3), c.replicasOn(4), c.replicasOn(5)})
}

func TestRepairsAvoidAndLeaveAMemberWhoseDiskHangs(t *testing.T) {
	c := newSizedCluster(t, 3, 12, 10000)
	c.add(4, 10000, false)
	c.RemoveMember(&kvdpb.RemoveMember{Id: 3})
	begin(t, c.State, c.decide())
	c.hung = 4
	c.add(5, 10000, false)
	require.Empty(t, c.decide(), "the copies use up max-changes")
	c.now = c.now.Add(50 * time.Second)
	require.Empty(t, c.decide(), "the disk may come back")
	c.hung = 0
	require.Empty(t, c.decide())
	c.hung, c.now = 4, c.now.Add(50*time.Second)
	require.Empty(t, c.decide(), "it did come back in between")

	c.now = c.now.Add(time.Minute)
	c.settle()
	require.Equal(t, []int{0, 0, 12}, []int{c.replicasOn(3), c.replicasOn(4), c.replicasOn(5)})
}

func TestLearnerReceivesNoMoreThanItsQuota(t *testing.T) {
	c := newSizedCluster(t, 1, 4, 1000)
	c.add(2, 1000, true)
	c.quota = 250
	c.settle()
	require.Equal(t, 2, c.replicasOn(2))
}

func TestMoveIsCanceledIfItsReceiverFallsBelowTheReserve(t *testing.T) {
	c := newSizedCluster(t, 3, 2, 1000)
	c.add(4, 1000, false)
	begin(t, c.State, c.decide())
	require.Empty(t, c.decide())
	c.disks[4] = -1
	commands := c.decide()
	require.Len(t, commands, 1)
	require.NotNil(t, commands[0].GetRemoveReplica())
}

func TestStuckCopiesDoNotDelayOtherRepairs(t *testing.T) {
	c := newSizedCluster(t, 4, 24, 10000)
	c.RemoveMember(&kvdpb.RemoveMember{Id: 4})
	commands := c.decide()
	begin(t, c.State, commands)
	require.Empty(t, c.decide(), "the copies use up max-changes")
	c.stuck = map[replication.Copy]bool{}
	for _, command := range commands {
		c.stuck[replication.Copy{Shard: command.GetAddReplica().Shard, Member: command.GetAddReplica().Member}] = true
	}
	require.NotNil(t, c.decide()[0].GetAddReplica())
}

func TestRepairOfZoneLeavesSpaceForWritesAndSpreadsAgain(t *testing.T) {
	for _, size := range []int64{1500, 1600, 1750, 2000, 2300, 2500} { // 80% to 48% full
		for _, quota := range []bool{false, true} {
			c := newSizedCluster(t, 6, 24, 10000)
			c.Elastic.Settings = &kvdpb.ClusterSettings{Replicas: new(uint32(3))}
			for id, m := range c.Members {
				m.Zone = string(rune('a' + id%3))
			}
			c.settle()
			c.quota = size
			if !quota {
				for id := range c.disks {
					c.disks[id], c.quota = size, 0
				}
			}
			c.lost = "c"
			c.settle()
			for id := range c.disks {
				require.GreaterOrEqual(t, size-int64(100*c.replicasOn(id)), (size-1200)/2, "member %d of size %d", id, size)
			}
			require.Equal(t, size < 2500, len(c.plan().Waiting()) > 0, "size %d", size)

			c.lost = ""
			c.settle()
			for _, d := range c.Shards {
				require.Zero(t, c.view().Crowding(d), "shard %d on members of size %d", d.Shard, size)
			}
			require.Empty(t, c.plan().Waiting())
		}
	}
}

func TestRemovalThatCannotFinishCopiesNothingUntilAMemberIsAdded(t *testing.T) {
	c := newSizedCluster(t, 4, 12, 1150)
	c.RemoveMember(&kvdpb.RemoveMember{Id: 4})
	c.settle()
	require.True(t, c.view().AwaitsSpace(4))
	require.Equal(t, 9, c.replicasOn(4))
	require.Len(t, c.plan().Waiting(), 9)
	c.add(5, 1150, false)
	c.settle()
	require.Zero(t, c.replicasOn(4))
}

func TestMemberOfNearlyFullClusterIsReplaceableByOneOfTheSameSize(t *testing.T) {
	for _, quota := range []int64{0, 1250, 1150} {
		c := newSizedCluster(t, 3, 12, 1250)
		c.quota = quota
		if quota == 1150 {
			c.Alarms = []*kvdpb.Alarm{{Member: 1, Type: kvdpb.Alarm_NO_SPACE, Cause: kvdpb.Alarm_QUOTA}}
		}
		c.add(4, 1250, false)
		c.RemoveMember(&kvdpb.RemoveMember{Id: 3})
		c.settle()
		require.Equal(t, 12, c.replicasOn(4), "quota %d", quota)
	}
}
