package tenants

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TestSeatMoves goes through a move, in which nothing is taken out before the new seat votes.
func TestSeatMoves(t *testing.T) {
	record := &kvdpb.Tenant{ClusterId: 100, Founders: 3, Seats: []*kvdpb.Seat{{Host: 1, Replica: 1}, {Host: 2, Replica: 2}, {Host: 3, Replica: 3}}}
	birth, err := clusterstate.TenantBirth(record, nil)
	require.NoError(t, err)
	own := clusterstate.NewState()
	require.Zero(t, own.Apply(clusterstate.Command(birth.Init)).Rejection)
	name := func(id uint64) { own.UpdateMember(&kvdpb.UpdateMember{Member: &kvdpb.Member{Id: id, Name: "m"}}) }
	name(103)
	votes := false
	next := func(want memberStep, wantID uint64) {
		t.Helper()
		step, id := nextStep(record, own.View(nil, 1), func(uint64) bool { return votes })
		require.Equal(t, []any{want, wantID}, []any{step, id})
	}
	next(stepNone, 0)

	old, joins := record.Seats[2], &kvdpb.Seat{Host: 4, State: kvdpb.Seat_JOINING}
	old.State, record.Seats = kvdpb.Seat_LEAVING, append(record.Seats, joins)
	next(stepAdd, 104)
	own.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 104, PeerUrls: []string{clusterstate.SeatURL(record, 104)}}})
	next(stepNoteReplica, 104)
	joins.Replica = 4
	next(stepNone, 0)
	name(104)
	next(stepNone, 0)
	votes = true
	next(stepSeated, 104)
	joins.State = kvdpb.Seat_SEATED
	next(stepRemove, 103)
	own.RemoveMember(&kvdpb.RemoveMember{Id: 103})
	next(stepNone, 0) // it has a replica still

	// One that was given up before the tenant took it in is gone at once, and one that a deposed
	// sequencer has added after all is removed.
	late := &kvdpb.Seat{Host: 5, State: kvdpb.Seat_LEAVING}
	record.Seats = append(record.Seats, late)
	next(stepGone, 105)
	late.State = kvdpb.Seat_GONE
	own.AddMember(&kvdpb.AddMember{Member: &kvdpb.Member{Id: 105, PeerUrls: []string{clusterstate.SeatURL(record, 105)}}})
	next(stepRemove, 105)
}
