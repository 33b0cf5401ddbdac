package tenant

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TestTenantMoveRemovesOldMemberOnlyAfterNewOneVotes steps through the move of a tenant's member
// from one host to another. The old member must not be removed before the new member is a voter.
func TestTenantMoveRemovesOldMemberOnlyAfterNewOneVotes(t *testing.T) {
	record := &kvdpb.Tenant{ClusterId: 100, Founders: 3, Seats: []*kvdpb.Seat{{Host: 1, Replica: 1}, {Host: 2, Replica: 2}, {Host: 3, Replica: 3}}}
	bootstrap, err := clusterstate.TenantBootstrap(record, nil)
	require.NoError(t, err)
	own := clusterstate.NewState()
	require.Zero(t, own.Apply(clusterstate.Command(bootstrap.Init)).Rejection)
	name := func(id uint64) { own.UpdateMember(&kvdpb.UpdateMember{Member: &kvdpb.Member{Id: id, Name: "m"}}) }
	name(103)
	votes := false
	next := func(want memberStep, wantID uint64) {
		t.Helper()
		step, id := nextStep(record, clusterstate.NewState().View(nil, 1), own.View(nil, 1), func(uint64) bool { return votes }, 0)
		require.Equal(t, []any{want, wantID}, []any{step, id})
	}
	next(stepNone, 0)

	old, joins := record.Seats[2], &kvdpb.Seat{Host: 4, State: kvdpb.Seat_JOINING}
	old.State, record.Seats = kvdpb.Seat_LEAVING, append(record.Seats, joins)
	next(stepAdd, 104)
	own.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 104, PeerUrls: []string{clusterstate.TenantMemberURL(record, 104)}}})
	next(stepNoteReplica, 104)
	joins.Replica = 4
	next(stepNone, 0)
	name(104)
	next(stepNone, 0)
	votes = true
	next(stepJoined, 104)
	joins.State = kvdpb.Seat_SEATED
	next(stepRemove, 103)
	own.RemoveMember(&kvdpb.RemoveMember{Id: 103})
	next(stepNone, 0) // the old member still has a replica

	// If a planned member (a seat) is abandoned before it joins the tenant's cluster, it is marked
	// as gone immediately. If a deposed sequencer has added it to the cluster anyway, it is
	// removed.
	late := &kvdpb.Seat{Host: 5, State: kvdpb.Seat_LEAVING}
	record.Seats = append(record.Seats, late)
	next(stepGone, 105)
	late.State = kvdpb.Seat_GONE
	own.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 105, PeerUrls: []string{clusterstate.TenantMemberURL(record, 105)}}})
	next(stepRemove, 105)
}

// If the removal of one of a tenant's members is rejected, the other removals must still be tried,
// because one leaving member may be needed until another has been removed.
func TestRejectedMemberRemovalDoesNotBlockOtherRemovals(t *testing.T) {
	record := &kvdpb.Tenant{ClusterId: 100, Founders: 3, Seats: []*kvdpb.Seat{
		{Host: 1, Replica: 1, State: kvdpb.Seat_LEAVING}, {Host: 2, Replica: 2}, {Host: 3, Replica: 3, State: kvdpb.Seat_LEAVING},
	}}
	bootstrap, err := clusterstate.TenantBootstrap(record, nil)
	require.NoError(t, err)
	own := clusterstate.NewState()
	require.Zero(t, own.Apply(clusterstate.Command(bootstrap.Init)).Rejection)
	for refused, want := range map[uint64]uint64{0: 101, 101: 103, 103: 101} {
		step, id := nextStep(record, clusterstate.NewState().View(nil, 1), own.View(nil, 1), func(uint64) bool { return true }, refused)
		require.Equal(t, []any{stepRemove, want}, []any{step, id})
	}
}

// With three zones, a tenant's new member becomes a voter only when the member that it replaces is
// removed.
func TestTenantMoveInThreeZonesDoesNotWaitForNewMemberToBecomeVoter(t *testing.T) {
	for _, zone := range []string{"a", "b"} { // the old member's zone, or another zone after a zone was lost
		record := &kvdpb.Tenant{ClusterId: 100, Founders: 3, Level: 4, Seats: []*kvdpb.Seat{
			{Host: 1, Replica: 1, State: kvdpb.Seat_LEAVING}, {Host: 2, Replica: 2}, {Host: 3, Replica: 3}, {Host: 4, Replica: 4, State: kvdpb.Seat_JOINING},
		}}
		bootstrap, err := clusterstate.TenantBootstrap(record, nil)
		require.NoError(t, err)
		own := clusterstate.NewState()
		require.Zero(t, own.Apply(clusterstate.Command(bootstrap.Init)).Rejection)
		publish := func(id uint64, zone string) {
			own.UpdateMember(&kvdpb.UpdateMember{Member: &kvdpb.Member{Id: id, Name: "m", Zone: zone}})
		}
		next := func() memberStep {
			step, _ := nextStep(record, clusterstate.NewState().View(nil, 1), own.View(nil, 1), func(replica uint64) bool { return replica < 4 }, 0)
			return step
		}
		for i, zone := range []string{"a", "b", "c"} {
			publish(101+uint64(i), zone)
		}
		own.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 104, PeerUrls: []string{clusterstate.TenantMemberURL(record, 104)}}})
		require.Equal(t, stepNone, next(), "it has not caught up")
		publish(104, zone)
		require.False(t, own.Members[104].Votes)
		require.Equal(t, stepJoined, next())
		record.Seats[3].State = kvdpb.Seat_SEATED
		require.Equal(t, stepRemove, next())
		own.RemoveMember(&kvdpb.RemoveMember{Id: 101})
		require.True(t, own.Members[104].Votes)
	}
}
