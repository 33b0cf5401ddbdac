package node

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/store/capacity"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/scheduling"
	"github.com/kvd-io/kvd/placement/seating"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStatusDoesNotAdviseWaitingForCopiesThatCannotStart(t *testing.T) {
	describe := func(w waitingCopies, replicas int, tolerance string) *kvdpb.StatusResponse {
		s := &kvdpb.StatusResponse{
			Shards: &kvdpb.ShardCounts{Total: 5}, Zones: &kvdpb.Zones{Command: "kvctl shard rebalance"},
			FaultTolerance: &kvdpb.FaultTolerance{Advice: tolerance},
			Problems: []*kvdpb.Problem{
				{Kind: kvdpb.Problem_UNDER_REPLICATED, Shards: []uint64{2}, Command: "kvctl shard rebalance"},
				{Kind: kvdpb.Problem_NOTHING_TO_SPARE, Shards: []uint64{2}, Advice: keepMembersAdvice, Command: "kvctl member safe-to-stop"},
				{Kind: kvdpb.Problem_MEMBER_NOT_READY, Command: "kvctl status --watch"},
			},
		}
		describeCapacity(s, capacity.New(capacity.Layout{}, replication.NewSpace()), replicas, w)
		return s
	}
	const remedy, lower = "delete keys and compact", "kvctl cluster settings set replicas 3"
	handover := waitingCopies{shards: []scheduling.Wait{{Shard: 2, Reason: "no space"}}}
	repair := waitingCopies{shards: handover.shards, weakShards: []uint64{2}}

	s := describe(repair, 3, addingReplicasAdvice)
	require.Equal(t, "copies of 1 of 5 shards cannot start: no space", s.Warnings[0].What)
	require.Empty(t, s.Zones.Command)
	require.Contains(t, s.FaultTolerance.Advice, remedy)
	for _, p := range s.Problems {
		require.Contains(t, p.Advice, remedy, p.Kind)
		require.NotContains(t, p.Advice, lower, p.Kind)
		require.Empty(t, p.Command, p.Kind)
	}
	require.Contains(t, describe(repair, 5, "").Problems[0].Advice, lower)
	require.NotEmpty(t, describe(handover, 3, "").Problems[1].Command, "the shard has all its replicas, so waiting helps")

	s = describe(waitingCopies{tenants: []string{"a"}, weakTenants: true}, 3, addingTenantMembersAdvice)
	require.Equal(t, "copies of tenant a cannot start: no suitable host has the disk space", s.Warnings[0].What)
	for _, advice := range []string{s.Problems[1].Advice, s.Problems[2].Advice, s.FaultTolerance.Advice} {
		require.Contains(t, advice, remedy)
	}
}

func TestTenantWaitsOnlyIfNoHostHasTheSpace(t *testing.T) {
	for name, c := range map[string]struct {
		// The tenant runs on the hosts 1, 2 and third. Host 3 has that much free space, and host 4
		// has left the cluster.
		third       uint64
		free        int64
		waits, weak bool
	}{
		"no space":          {4, 100, true, true},
		"enough space":      {4, 900, false, false},
		"no copy is needed": {3, 0, false, false},
	} {
		tenant := &kvdpb.Tenant{Number: 7, Name: "a", Seats: []*kvdpb.Seat{{Host: 1}, {Host: 2}, {Host: c.third}}}
		if c.third == 4 {
			tenant.Seats[2].State = kvdpb.Seat_GONE
		}
		layout, space := capacity.Layout{Replicas: 3, Tenants: []*kvdpb.Tenant{tenant}}, replication.NewSpace()
		space.Tenants = map[uint32]int64{7: 300}
		var hosts []seating.Host
		for i, free := range []int64{900, 900, c.free} {
			id := uint64(i + 1)
			layout.Members, hosts = append(layout.Members, &kvdpb.Member{Id: id, Name: "m"}), append(hosts, seating.Host{ID: id, Alive: true})
			space.Disks[id] = replication.Disk{Free: free}
		}
		plan := seating.New(hosts, layout.Tenants)
		plan.Capacity = capacity.New(layout, space)
		var w waitingCopies
		w.addTenants(plan, func(id uint64) bool { return id != 4 })
		require.Equal(t, c.waits, len(w.tenants) > 0, name)
		require.Equal(t, c.weak, w.weakTenants, name)
	}
}
