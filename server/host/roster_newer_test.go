package host

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
)

type fixedView struct {
	Resident
	v *clusterstate.View
}

func (f fixedView) View() *clusterstate.View { return f.v }

// Member 1 knows member 2 and the removal of member 3. It has missed the addition of members 4 and
// 5, and the removal of member 5.
func TestOnlyALaterStateOfTheSameClusterAdmitsNewMembers(t *testing.T) {
	member := func(id uint64) *kvdpb.Member {
		return &kvdpb.Member{Id: id, Replica: id, PeerUrls: []string{"http://m"}}
	}
	known := []*kvdpb.Member{member(1), member(2)}
	shards, err := clusterstate.FirstShards(known, nil)
	require.NoError(t, err)
	state, err := clusterstate.StateFromProto(&kvdpb.PlacementState{
		Initialized: true, ClusterId: 9, Version: 10, WindowEnd: 100, Members: known, Removed: []uint64{3}, Shards: shards, NextShard: 3,
	})
	require.NoError(t, err)
	r := newRoster(&config.Config{}, &joining.Identity{Member: 1})
	r.hostCluster.Store(new(Resident(fixedView{v: state.View(nil, 1)})))
	require.Error(t, r.allowed(4))

	later := &kvdpb.MembershipResponse{ClusterId: 9, Version: 11, Members: []*kvdpb.Member{member(1), member(4)}, Removed: []uint64{2, 3, 5}}
	r.Remember(later)
	require.NoError(t, r.allowed(4))
	require.Equal(t, []string{"http://m"}, r.peerURLs(4))
	require.ErrorIs(t, r.allowed(3), peer.ErrRemoved)
	require.Error(t, r.allowed(5))
	require.Error(t, r.allowed(6))

	for name, change := range map[string]func(*kvdpb.MembershipResponse){
		"another cluster":           func(l *kvdpb.MembershipResponse) { l.ClusterId++ },
		"left behind by a recovery": func(l *kvdpb.MembershipResponse) { l.Version = 10 },
		"undoes a removal":          func(l *kvdpb.MembershipResponse) { l.Removed = nil },
		"lacks this member":         func(l *kvdpb.MembershipResponse) { l.Members = l.Members[1:] },
	} {
		list := proto.CloneOf(later)
		change(list)
		r.Remember(list)
		require.Error(t, r.allowed(4), name)
	}
}
