package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// viewOf returns the view of a cluster with n voting members, each in its own zone, and no shards.
func viewOf(n int) *clusterstate.View {
	v := &clusterstate.View{Map: clusterstate.NewMap(1, nil), Settings: &kvdpb.ClusterSettings{}}
	for id := range uint64(n) {
		v.Members = append(v.Members, &kvdpb.Member{Id: id + 1, Name: name(id + 1), Zone: name(id + 1), Votes: true})
	}
	return v
}

// describeThinShard returns the status of three members. Shard 2 has replicas on the first two, and
// the third member is not ready.
func describeThinShard(v *clusterstate.View, addCapacity capacityDescriber) *kvdpb.StatusResponse {
	c := newTestCondition(v, Config{})
	all, thin := groupOf("", "ccc"), groupOf("", "cc")
	all.ID, thin.ID, thin.Wanted = placement.Shard, 2, 3
	return c.describe(&gathered{
		reports: map[uint64]*kvdpb.MemberReport{1: {}, 2: {}, 3: {NotReady: "the replica of shard 2 has not been copied to a member yet"}},
		shards: []router.ShardInfo{{
			Descriptor: &kvdpb.Descriptor{Shard: 2, Replicas: []*kvdpb.Replica{{Member: 1}, {Member: 2}}},
			Status:     &kvdpb.ReplicaStatus{Phase: "serving", OwnerMember: 1},
		}},
		safety: &safety.Picture{View: v, Groups: []safety.Group{all, thin}},
	}, 0, addCapacity)
}

func TestStatusAdvisesTurningRepairOnForMissingReplicas(t *testing.T) {
	v := viewOf(3)
	s := describeThinShard(v, nil)
	require.Equal(t, "kvctl shard rebalance", s.Problems[0].Command)
	require.Equal(t, "kvctl status --watch", s.Problems[2].Command)

	v.Settings.Repair = proto.Bool(false)
	s = describeThinShard(v, nil)
	require.Equal(t, kvdpb.Problem_UNDER_REPLICATED, s.Problems[0].Kind)
	require.Equal(t, kvdpb.Problem_MEMBER_NOT_READY, s.Problems[2].Kind)
	for _, p := range []*kvdpb.Problem{s.Problems[0], s.Problems[2]} {
		require.Contains(t, p.Advice, "while the setting repair is off", p.Kind)
		require.Equal(t, "kvctl cluster settings reset repair", p.Command, p.Kind)
	}
}

func TestStatusDoesNotAdviseWaitingForCopiesThatCannotStart(t *testing.T) {
	describe := func(w waitingCopies, replicas int) *kvdpb.StatusResponse {
		return describeThinShard(viewOf(3), func(s *kvdpb.StatusResponse) spaceLimits {
			return describeCapacity(s, replication.NewCapacity(replication.Layout{}, replication.NewSpace()), replicas, w)
		})
	}
	const remedy, lower = "delete keys and compact", "kvctl cluster settings set replicas 3"
	handover := waitingCopies{shards: []scheduler.WaitingCopy{{Shard: 2, Reason: "no space"}}}
	repair := waitingCopies{shards: handover.shards, weakShards: []uint64{2}}

	s := describe(repair, 3)
	require.Equal(t, "copies of 1 of 1 shards cannot start: no space", s.Warnings[0].What)
	require.Empty(t, s.Zones.Command)
	require.Contains(t, s.Zones.Advice, remedy)
	require.Len(t, s.Problems, 3)
	require.Contains(t, s.FaultTolerance.Advice, remedy)
	for _, p := range s.Problems {
		require.Contains(t, p.Advice, remedy, p.Kind)
		require.NotContains(t, p.Advice, lower, p.Kind)
		require.Empty(t, p.Command, p.Kind)
	}
	require.Contains(t, describe(repair, 5).Problems[0].Advice, lower)
	require.NotEmpty(t, describe(handover, 3).Problems[1].Command, "the shard has all its replicas, so waiting helps")

	s = describe(waitingCopies{tenants: []string{"a"}, weakTenants: true}, 3)
	require.Equal(t, "copies of tenant a cannot start: no suitable host has the disk space", s.Warnings[0].What)
	ofTenants, _ := layout{view: viewOf(3), members: 3, voters: 3, cluster: 3, tenants: 2}.
		advice("", spaceLimits{waitingCopies: waitingCopies{weakTenants: true}, remedy: remedy})
	for _, advice := range []string{s.Problems[1].Advice, s.Problems[2].Advice, ofTenants} {
		require.Contains(t, advice, remedy)
	}
}

// The scheduler repairs the shards of a removed member that has been down for long, and no longer
// hands them over. The status must give the same reason.
func TestStatusAndSchedulerAgreeThatARemovedMemberIsGone(t *testing.T) {
	v := viewOf(3)
	v.Departing = []*kvdpb.Member{{Id: 4, Name: "m4", AwaitsSpace: true}}
	v.Map = clusterstate.NewMap(1, map[uint64]*kvdpb.Descriptor{2: {
		Shard: 2, Replicas: []*kvdpb.Replica{{Member: 1, Replica: 1}, {Member: 2, Replica: 2}, {Member: 4, Replica: 3}},
	}})
	space := replication.NewSpace()
	space.Shards[2], space.Disks[3] = 1e9, replication.Disk{Free: 1}
	reason := func(down time.Duration) string {
		w := findWaitingCopies(&scheduler.Snapshot{View: v, Down: map[uint64]time.Duration{4: down}}, space)
		require.Len(t, w.shards, 1)
		return w.shards[0].Reason
	}
	require.Contains(t, reason(time.Second), "the member that is being removed")
	require.Equal(t, "no member has the space for a new replica", reason(clusterstate.RepairAfter(v.Settings)))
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
		layout, space := replication.Layout{Replicas: 3, Tenants: []*kvdpb.Tenant{tenant}}, replication.NewSpace()
		space.Tenants = map[uint32]int64{7: 300}
		var hosts []scheduler.Host
		for i, free := range []int64{900, 900, c.free} {
			id := uint64(i + 1)
			layout.Members, hosts = append(layout.Members, &kvdpb.Member{Id: id, Name: "m"}), append(hosts, scheduler.Host{ID: id, Alive: true})
			space.Disks[id] = replication.Disk{Free: free}
		}
		plan := scheduler.NewTenantPlan(hosts, layout.Tenants)
		plan.Capacity = replication.NewCapacity(layout, space)
		var w waitingCopies
		w.addTenants(plan, func(id uint64) bool { return id != 4 })
		require.Equal(t, c.waits, len(w.tenants) > 0, name)
		require.Equal(t, c.weak, w.weakTenants, name)
	}
}
