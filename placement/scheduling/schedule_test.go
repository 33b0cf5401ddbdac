package scheduling

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TestSchedulerConvergesToBalancedReplicaCounts runs the scheduler against the real cluster state,
// completes each change immediately, and checks that the replicas end up balanced.
func TestSchedulerConvergesToBalancedReplicaCounts(t *testing.T) {
	const shards = 20
	in := &kvdpb.PlacementInit{ClusterId: 9}
	for i := range uint64(5) {
		in.Members = append(in.Members, &kvdpb.Member{Id: i + 1, Replica: i + 1, Name: fmt.Sprint("m", i+1), PeerUrls: []string{fmt.Sprint("http://p", i)}})
	}
	for i := range uint64(shards) {
		d := &kvdpb.Descriptor{Shard: clusterstate.FirstShard + i, Start: keyspace.Min(), End: keyspace.Max(), Generation: 1}
		if i > 0 {
			d.Start = keyspace.User([]byte(fmt.Sprintf("%03d", i)))
		}
		if i+1 < shards {
			d.End = keyspace.User([]byte(fmt.Sprintf("%03d", i+1)))
		}
		d.Replicas = []*kvdpb.Replica{{Member: 1, Replica: 1}}
		d.Initial = d.Replicas
		in.Shards = append(in.Shards, d)
	}
	s := clusterstate.NewState()
	require.Equal(t, kvdpb.PlacementResult_NONE, s.Apply(clusterstate.Command(in)).Rejection)
	dead := map[uint64]bool{}
	settle := func() *clusterstate.View {
		t.Helper()
		for range 1000 {
			v := s.View(nil, 1)
			begun := Schedule(v, func(m uint64) bool { return !dead[m] }, noMembers)
			copies := slices.DeleteFunc(slices.Clone(begun), func(c *kvdpb.PlacementCommand) bool { return c.GetAddReplica() == nil })
			require.LessOrEqual(t, len(copies), clusterstate.DefaultMaxChanges)
			if len(begun) == 0 {
				return v
			}
			for _, cmd := range begun {
				res, ok := s.ApplyElastic(cmd)
				require.True(t, ok)
				require.Equal(t, kvdpb.PlacementResult_NONE, res.Rejection, res.Reason)
				carryOut(s, res.Descriptor_)
			}
			require.NoError(t, s.Check())
		}
		t.Fatal("the scheduler never settles")
		return nil
	}
	spread := func(v *clusterstate.View, replicas int, members ...uint64) {
		t.Helper()
		var loads []int
		for _, m := range members {
			loads = append(loads, clusterstate.ReplicasOn(v.Map.All(), m))
		}
		total := 0
		for _, l := range loads {
			total += l
		}
		require.Equal(t, shards*replicas, total)
		require.LessOrEqual(t, slices.Max(loads)-slices.Min(loads), 2)
	}
	spread(settle(), 3, 1, 2, 3, 4, 5)
	// Remove a live member, and then a dead one.
	s.RemoveMember(&kvdpb.RemoveMember{Id: 1})
	spread(settle(), 3, 2, 3, 4, 5)
	dead[2] = true
	s.RemoveMember(&kvdpb.RemoveMember{Id: 2})
	spread(settle(), 3, 3, 4, 5)
	s.RemoveMember(&kvdpb.RemoveMember{Id: 3})
	spread(settle(), 2, 4, 5)
	for _, m := range []uint64{1, 2, 3} {
		require.Equal(t, kvdpb.PlacementResult_NONE, s.ForgetMember(&kvdpb.ForgetMember{Id: m}).Rejection)
	}
}

func noMembers(uint64) bool { return false }

// carryOut takes a shard's replica change through all of its phases, as the shard's owner would.
func carryOut(s *clusterstate.State, d *kvdpb.Descriptor) {
	for r := clusterstate.Changing(d); r != nil; r = clusterstate.Changing(s.Shards[d.Shard]) {
		if r.Joining {
			s.PromoteReplica(&kvdpb.PromoteReplica{Shard: d.Shard, Replica: r.Replica, Learner: r.Learner})
		} else {
			s.DropReplica(&kvdpb.DropReplica{Shard: d.Shard, Replica: r.Replica})
		}
	}
}

// A tenant's initial members have no name until they have started and published it. The scheduler
// must not remove their replicas meanwhile.
func TestSchedulerKeepsReplicasOfTenantMembersThatHaveNotStarted(t *testing.T) {
	birth, err := clusterstate.TenantBirth(&kvdpb.Tenant{ClusterId: 9, Founders: 3}, nil)
	require.NoError(t, err)
	for _, m := range birth.Members {
		s := clusterstate.NewState()
		require.Equal(t, kvdpb.PlacementResult_NONE, s.Apply(clusterstate.Command(birth.Init)).Rejection)
		require.Empty(t, Schedule(s.View(nil, 1), func(uint64) bool { return true }, noMembers))
		m.Name = fmt.Sprint("m", m.Id)
	}
}
