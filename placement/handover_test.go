package placement

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestNewestMemberIsLastChoiceForLeadershipTransfer(t *testing.T) {
	members := []*kvdpb.Member{{Id: 1, Replica: 7}, {Id: 2, Replica: 2}, {Id: 3, Replica: 1}, {Id: 4, Replica: 5, Learner: true}, {Id: 5, Replica: 3}}
	var order []uint64
	for _, m := range successors(members, func(id uint64) bool { return id != 3 }) {
		order = append(order, m.Id)
	}
	require.Equal(t, []uint64{2, 5, 1}, order)
	members[0].Votes = true
	require.Equal(t, members[:1], successors(members, func(uint64) bool { return true }))
}
