package scheduler

import (
	"cmp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// zoned is a test cluster whose members are assigned to zones.
type zoned struct {
	*clusterstate.State
	t *testing.T
	// down holds the members that have been unreachable long enough to need repair.
	down map[uint64]bool
}

// newZoned returns a cluster with one member per character of zones, where "-" means no zone. Each
// of its twelve shards has replicas on the members listed in on.
func newZoned(t *testing.T, zones string, on ...uint64) *zoned {
	in := testutil.InitCluster(t, clusterstate.FirstShards, len(zones), strings.Split("bcdefghijkl", "")...)
	for _, d := range in.Shards {
		d.Replicas = nil
		for i, m := range on {
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Member: m, Replica: uint64(i) + 1})
		}
		d.Initial = d.Replicas
	}
	z := &zoned{State: clusterstate.NewState(), t: t, down: map[uint64]bool{}}
	require.Equal(t, kvdpb.PlacementResult_NONE, z.Apply(clusterstate.Command(in)).Rejection)
	z.Level = version.Level10
	for i, m := range in.Members {
		z.UpdateMember(&kvdpb.UpdateMember{Member: &kvdpb.Member{Id: m.Id, Name: m.Name, Zone: strings.Trim(zones[i:i+1], "-")}})
	}
	return z
}

func (z *zoned) snapshot() *Snapshot {
	return new(snapshotOf(z.View(nil, 1), allMembers, func(m uint64) bool { return z.down[m] }))
}

func (z *zoned) plan() *ShardPlan { return z.snapshot().ShardPlan() }

func (z *zoned) decide() []*kvdpb.PlacementCommand { return commandsOf(New().Decide(*z.snapshot(), 0)) }

// settle applies the scheduler's decisions until there are none. It returns the number of shards
// for each combination of zones, and the number of replicas on each member.
func (z *zoned) settle() (shards map[string]int, counts []int) {
	for round := 0; ; round++ {
		require.Less(z.t, round, 200, "the scheduler never settles")
		before, begun := z.View(nil, 1), z.decide()
		if len(begun) == 0 {
			break
		}
		for _, cmd := range begun {
			res, _ := z.ApplyElastic(cmd)
			require.Equal(z.t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
			carryOut(z.State, res.Descriptor_)
			if c := cmd.GetAddReplica(); c.GetReplaces() != 0 && len(before.Departing) == 0 &&
				!z.down[before.Map.ByID(c.Shard).ReplicaByID(c.Replaces).Member] { // a repair may have no other zone left
				require.LessOrEqual(z.t, before.Crowding(z.Shards[c.Shard]), before.Crowding(before.Map.ByID(c.Shard)), "a move made it worse")
			}
		}
	}
	v, shards := z.View(nil, 1), map[string]int{}
	for _, d := range v.Map.Live() {
		var zones []string
		for _, r := range d.Replicas {
			zones = append(zones, cmp.Or(v.Zone(r.Member), "-"))
		}
		slices.Sort(zones)
		shards[strings.Join(zones, "")]++
	}
	for _, m := range v.Members {
		counts = append(counts, clusterstate.ReplicasOn(v.Map.All(), m.Id))
	}
	return shards, counts
}

func TestReplicasSpreadOverZones(t *testing.T) {
	for _, c := range []struct {
		name, zones string
		on          []uint64
		want        string
		counts      []int
	}{
		{"all in one zone", "aaabbbccc", []uint64{1, 2, 3}, "abc", []int{4, 4, 4, 4, 4, 4, 4, 4, 4}},
		{"zones count more than even numbers", "aaabc", []uint64{1, 2, 3}, "abc", []int{4, 4, 4, 12, 12}},
		{"too few", "aabbcc", []uint64{1}, "abc", []int{6, 6, 6, 6, 6, 6}},
		{"too many", "aabc", []uint64{1, 2, 3, 4}, "abc", []int{6, 6, 12, 12}},
		{"two zones", "aaab", []uint64{1, 2, 3}, "aab", []int{8, 8, 8, 12}},
	} {
		t.Run(c.name, func(t *testing.T) {
			z := newZoned(t, c.zones, c.on...)
			shards, counts := z.settle()
			require.Equal(t, map[string]int{c.want: 12}, shards)
			require.Equal(t, c.counts, counts)
			require.True(t, z.plan().even())
		})
	}
}

func TestReplicasStaySpreadOverZonesAfterMemberRemovalOrOutage(t *testing.T) {
	z := newZoned(t, "abccc", 1, 2, 3)
	z.RemoveMember(&kvdpb.RemoveMember{Id: 3})
	shards, _ := z.settle()
	require.Equal(t, map[string]int{"abc": 12}, shards, "of a member that is removed")

	z = newZoned(t, "aabbc", 1, 3, 5)
	z.down[5] = true
	shards, _ = z.settle()
	require.Equal(t, 12, shards["aab"]+shards["abb"], "three replicas in two zones are better than two")
	z.down[5] = false
	shards, _ = z.settle()
	require.Equal(t, map[string]int{"abc": 12}, shards, "the zone is back")
}

func TestReplicasMoveAcrossZonesOnlyWhenBalancingIsAllowed(t *testing.T) {
	z := newZoned(t, "aabc", 1, 2, 3)
	require.False(t, z.plan().even())
	automatic := z.snapshot()
	automatic.Requested = false
	require.Empty(t, commandsOf(New().Decide(*automatic, 0)), "a merge may be bringing replicas together")
	z.Elastic.Settings = &kvdpb.ClusterSettings{Repair: proto.Bool(false), BalanceReplicas: proto.Bool(false)}
	z.Changed()
	require.Empty(t, z.decide())

	z = newZoned(t, "aab-", 1, 2, 3)
	z.Elastic.Settings = &kvdpb.ClusterSettings{BalanceReplicas: proto.Bool(false)}
	z.Changed()
	require.Empty(t, z.decide(), "the last member may be in zone a as well")
}

func TestReplicasStayInDifferentZonesWhenMovedForAShardMerge(t *testing.T) {
	v := &clusterstate.View{}
	for i, zone := range strings.Split("abcbac", "") {
		v.Members = append(v.Members, &kvdpb.Member{Id: uint64(i) + 1, Zone: zone})
	}
	left := &kvdpb.Descriptor{Replicas: []*kvdpb.Replica{{Member: 4}, {Member: 5}, {Member: 3}}}
	right := &kvdpb.Descriptor{Replicas: []*kvdpb.Replica{{Member: 1}, {Member: 2}, {Member: 3}}}
	from, to := NextMergeMove(v, left, right)
	require.Equal(t, [2]uint64{1, 5}, [2]uint64{from, to})
	from, to = NextMergeMove(&clusterstate.View{}, left, right)
	require.Equal(t, [2]uint64{1, 4}, [2]uint64{from, to}, "without zones")
}
