package health

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// describeDisks calls describeDisksIn with sizes in megabytes.
func describeDisks(status *kvdpb.StatusResponse, disks ...[2]int64) *kvdpb.StatusResponse {
	describeDisksIn(1e6, status, disks...)
	return status
}

// describeDisksIn adds a member to status for each pair of stored and free units, and describes the
// capacity for 700 units of data. Other programs use nearly all of each disk.
func describeDisksIn(unit int64, status *kvdpb.StatusResponse, disks ...[2]int64) spaceLimits {
	layout, s := replication.Layout{Replicas: min(len(disks), 3), Shards: []*kvdpb.Descriptor{{Shard: 2}}}, replication.NewSpace()
	s.Shards[2] = 700 * unit
	for i, d := range disks {
		id := uint64(i + 1)
		layout.Members = append(layout.Members, &kvdpb.Member{Id: id, Name: "m"})
		status.Members = append(status.Members, &kvdpb.MemberStatus{MemberId: id, Name: "m"})
		s.Disks[id] = replication.Disk{Stored: d[0] * unit, Free: d[1] * unit, Total: unit << 20}
	}
	return describeCapacity(status, replication.NewCapacity(layout, s), layout.Replicas, waitingCopies{})
}

func TestStatusAdvisesAMemberUntilOneThatHelpsIsAdded(t *testing.T) {
	roomy, tight := [2]int64{700, 400}, [2]int64{700, 200}
	require.Empty(t, describeDisks(&kvdpb.StatusResponse{}, roomy, roomy, roomy).Warnings)

	s := describeDisks(&kvdpb.StatusResponse{}, roomy, roomy, tight)
	require.True(t, s.Capacity.AddMember)
	require.Equal(t, "the cluster is 78% full: it can hold about 200 MB more", s.Warnings[0].What)

	s = describeDisks(&kvdpb.StatusResponse{Members: []*kvdpb.MemberStatus{{MemberId: 9}}}, tight, tight, tight)
	require.False(t, s.Capacity.AddMember, "the new member has yet to start")
	require.Len(t, s.Warnings, 1)

	require.Empty(t, describeDisks(&kvdpb.StatusResponse{}, tight, tight, tight, [2]int64{0, 900}).Warnings)
	require.True(t, describeDisks(&kvdpb.StatusResponse{}, tight, tight, tight, [2]int64{0, 30}).Capacity.AddMember)
	require.False(t, describeDisks(&kvdpb.StatusResponse{}, tight).Capacity.AddMember, "a second member adds no capacity")
}

func TestStatusAdvisesAMemberEarlierOnSmallDisks(t *testing.T) {
	advises := func(unit, free int64) bool {
		disk := [2]int64{700, free}
		s := &kvdpb.StatusResponse{}
		describeDisksIn(unit, s, disk, disk, disk)
		return s.Capacity.AddMember
	}
	require.False(t, advises(1e6, 500), "58% full, with 500 MB free")
	require.True(t, advises(1e5, 500), "58% full, with 50 MB free")
	require.False(t, advises(1e5, 800), "47% full, with 80 MB free")

	disk := [2]int64{700, 500}
	withLearner := &kvdpb.StatusResponse{Members: []*kvdpb.MemberStatus{{MemberId: 9, Name: "m9", Learner: true}}}
	describeDisksIn(3e5, withLearner, disk, disk, disk)
	require.Empty(t, withLearner.Warnings, "58% full, with 150 MB free on each voter")
}

func TestStatusReportsDataThatFitsOnNoOtherMember(t *testing.T) {
	large, small := [2]int64{700, 5000}, [2]int64{0, 100}
	s := describeDisks(&kvdpb.StatusResponse{}, large, large, large, small)
	require.EqualValues(t, 610_000_000, s.Members[0].ShortfallBytes)
	require.Zero(t, s.Members[3].ShortfallBytes)

	s = describeDisks(&kvdpb.StatusResponse{Removals: []*kvdpb.MemberRemoval{{MemberId: 9, Name: "m9", Replicas: 1}}}, large, large, small)
	require.Equal(t, "the removal of m9 cannot finish: about 610 MB of data fits on no other member", s.Warnings[0].What)
}

func TestStatusAdvisesCancelingARemovalOnlyIfThatWorks(t *testing.T) {
	command := func(down bool) string {
		removal := &kvdpb.MemberRemoval{MemberId: 9, Name: "m9", Replicas: 1, Down: down}
		large, small := [2]int64{700, 5000}, [2]int64{0, 100}
		return describeDisks(&kvdpb.StatusResponse{Removals: []*kvdpb.MemberRemoval{removal}}, large, large, small).Warnings[0].Command
	}
	require.Equal(t, "kvctl member remove --cancel 9", command(false))
	require.Empty(t, command(true))
}

func TestCapacityWarningAllowsForTheFailuresThatTheClusterSurvives(t *testing.T) {
	describe := func(free int64, survivesZone bool) *kvdpb.StatusResponse {
		d, zones := [2]int64{350, free}, &kvdpb.Zones{}
		for i, name := range []string{"a", "b", "c"} {
			zones.Each = append(zones.Each, &kvdpb.ZoneStatus{Name: name, MemberIds: []uint64{uint64(i + 1), uint64(i + 4)}, StopsCluster: !survivesZone})
		}
		return describeDisks(&kvdpb.StatusResponse{Zones: zones, FaultTolerance: &kvdpb.FaultTolerance{Failures: 1}}, d, d, d, d, d, d)
	}
	require.Empty(t, describe(380, true).Warnings, "48% full")
	require.Empty(t, describe(200, false).Warnings, "64% full, and five members can hold the data")
	s := describe(200, true)
	require.Equal(t, `the cluster is 64% full: it can hold about 400 MB more, but after the loss of zone "a", repair would lack about 462 MB`, s.Warnings[0].What)
	require.InDelta(t, 462e6, s.Capacity.RepairShortfallBytes, 1e6)

	d := [2]int64{525, 240}
	s = describeDisks(&kvdpb.StatusResponse{FaultTolerance: &kvdpb.FaultTolerance{Failures: 1}}, d, d, d, d)
	require.Contains(t, s.Warnings[0].What, "69% full: it can hold about 320 MB more, but after the loss of a member")
}

func TestStatusCountsTenantsForEachMember(t *testing.T) {
	space := replication.NewSpace()
	space.Disks[1], space.Tenants = replication.Disk{Free: 1000}, map[uint32]int64{7: 40}
	s := &kvdpb.StatusResponse{Members: []*kvdpb.MemberStatus{{MemberId: 1}}}
	describeCapacity(s, replication.NewCapacity(replication.Layout{
		Members: []*kvdpb.Member{{Id: 1}}, Tenants: []*kvdpb.Tenant{{Number: 7, Seats: []*kvdpb.Seat{{Host: 1}}}},
	}, space), 1, waitingCopies{})
	require.EqualValues(t, 40, s.Members[0].TenantBytes)
}

func TestStatusSuggestsFiveReplicasOnlyIfTheyFit(t *testing.T) {
	advise := func(free int64) (advice, command string) {
		d := [2]int64{420, free}
		limits := describeDisksIn(1e6, &kvdpb.StatusResponse{}, d, d, d, d, d)
		v := viewOf(5)
		v.Settings.Replicas = proto.Uint32(3)
		return layout{view: v, members: 5, voters: 5, cluster: 3}.advice("", limits)
	}
	_, command := advise(500)
	require.Equal(t, "kvctl cluster settings set replicas 5", command)
	advice, command := advise(250)
	require.Empty(t, command)
	require.Contains(t, advice, "the replica count is 3, and 5 replicas do not fit")
}
