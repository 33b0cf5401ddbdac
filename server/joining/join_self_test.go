package joining

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// slowPeer acts like a member that needs more than probeTimeout to respond, without waiting.
type slowPeer struct {
	kvdpb.UnimplementedMembershipServer
	members []*kvdpb.Member
}

func (p slowPeer) Describe(ctx context.Context, _ *kvdpb.MembershipRequest) (*kvdpb.MembershipResponse, error) {
	if deadline, _ := ctx.Deadline(); time.Until(deadline) <= probeTimeout {
		return nil, context.DeadlineExceeded
	}
	return &kvdpb.MembershipResponse{ClusterId: 1, Members: p.members}, nil
}

func TestOnlyInitialMemberDoesNotBootstrapAgainIfPeersAreSlow(t *testing.T) {
	const own = "http://127.0.0.1:1" // never dialed
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	served := &kvdpb.Member{Id: 1, Name: "m0", PeerUrls: []string{own}, ClientUrls: []string{own}}
	kvdpb.RegisterMembershipServer(server, slowPeer{members: []*kvdpb.Member{served}})
	go func() { _ = server.Serve(lis) }()
	defer server.Stop()

	inv, err := config.Parse([]string{
		"--name=m0", "--initial-cluster=m0=" + own, "--initial-advertise-peer-urls=" + own, "--join=http://" + lis.Addr().String(),
	}, nil)
	require.NoError(t, err)
	inv.Config.Logger = zap.NewNop()
	_, _, err = firstIdentity(t.Context(), inv.Config)
	require.ErrorContains(t, err, "has already been bootstrapped")
}

// heldPeer acts like a member of the previous release whose cluster is held at an old level.
type heldPeer struct {
	kvdpb.UnimplementedMembershipServer
	joins atomic.Int32
}

func (*heldPeer) Describe(context.Context, *kvdpb.MembershipRequest) (*kvdpb.MembershipResponse, error) {
	return &kvdpb.MembershipResponse{ClusterId: 1, Members: []*kvdpb.Member{{Id: 1}}, Level: uint32(version.Level8)}, nil
}

func (p *heldPeer) Join(ctx context.Context, _ *kvdpb.JoinRequest) (*kvdpb.MembershipResponse, error) {
	p.joins.Add(1)
	return p.Describe(ctx, nil)
}

func TestNoLearnerJoinsAClusterBelowTheOldestLevel(t *testing.T) {
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server, held := grpc.NewServer(), &heldPeer{}
	kvdpb.RegisterMembershipServer(server, held)
	go func() { _ = server.Serve(lis) }()
	defer server.Stop()

	_, err = joinIfRisen(t.Context(), []string{"http://" + lis.Addr().String()}, &kvdpb.JoinRequest{}, nil)
	require.ErrorIs(t, err, errBelowOldest)
	require.Zero(t, held.joins.Load(), "the cluster must stay unchanged")

	// After member add, a voter may start, because it can raise the level itself.
	old := &kvdpb.MembershipResponse{Level: uint32(version.Level8)}
	_, err = joinedAs(&kvdpb.Member{Id: 0xab, Learner: true}, old)
	require.ErrorIs(t, err, errBelowOldest)
	require.ErrorContains(t, err, "member remove ab")
	_, err = joinedAs(&kvdpb.Member{Id: 0xab}, old)
	require.NoError(t, err)
}

// The leader may be a member that is being removed.
func TestNewMemberCanReachDepartingMembers(t *testing.T) {
	member := func(id uint64, url string) *kvdpb.Member { return &kvdpb.Member{Id: id, PeerUrls: []string{url}} }
	me, staying, departing, predecessor := member(1, "a"), member(2, "b"), member(3, "c"), member(4, "a")
	j, err := joinedAs(me, &kvdpb.MembershipResponse{Members: []*kvdpb.Member{me, staying}, Departing: []*kvdpb.Member{departing, predecessor}})
	require.NoError(t, err)
	id, _ := j.identity("m1")
	require.Equal(t, PeersOf([]*kvdpb.Member{me, staying, departing}), id.Peers)
}
