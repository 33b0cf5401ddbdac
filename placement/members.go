package placement

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// MemberID derives a new member's ID from its peer URLs and the current time, as etcd does.
func MemberID(peerURLs []string, now time.Time) uint64 {
	return clusterstate.MemberID(peerURLs, fmt.Sprint(now.Unix()))
}

// AddMember adds a member and returns the members for its --initial-cluster, which omit those that
// are being removed. It fails with etcd's errors.
func (n *Node) AddMember(ctx context.Context, m *kvdpb.Member, maxLearners uint64) ([]*kvdpb.Member, error) {
	add := &kvdpb.AddMember{Member: m, MaxLearners: maxLearners}
	return n.updates.changeMembers(ctx, kvdpb.PlacementResult_MEMBER_EXISTS,
		&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddMember{AddMember: add}})
}

// PromoteMember promotes a learner, and returns once its replicas vote. If ctx ends first, the
// promotion may continue, and a repeated call waits for it. PromoteMember does not check that the
// learner has caught up.
func (n *Node) PromoteMember(ctx context.Context, id uint64) ([]*kvdpb.Member, error) {
	promoting := func(v *clusterstate.View) bool { return v.Member(id).GetPromoting() }
	_, err := n.updates.changeMembers(ctx, kvdpb.PlacementResult_NOT_LEARNER, &kvdpb.PlacementCommand{
		Command: &kvdpb.PlacementCommand_PromoteMember{PromoteMember: &kvdpb.PromoteMember{Id: id}}})
	all, err := n.awaitChange(ctx, err, rpctypes.ErrGRPCMemberNotLearner, promoting)
	if err == nil && n.View().Member(id) == nil {
		return nil, rpctypes.ErrGRPCMemberNotFound
	}
	return all, err
}

// SetPeerURLs replaces a member's peer URLs.
func (n *Node) SetPeerURLs(ctx context.Context, id uint64, urls []string) ([]*kvdpb.Member, error) {
	_, err := n.updates.changeMembers(ctx, kvdpb.PlacementResult_NONE, &kvdpb.PlacementCommand{
		Command: &kvdpb.PlacementCommand_SetPeerUrls{SetPeerUrls: &kvdpb.SetPeerURLs{Id: id, PeerUrls: urls}}})
	if err != nil {
		return nil, err
	}
	return n.ListedMembers(), nil
}

// RemoveMember removes a member from the cluster, and returns once it has left
// [Node.ListedMembers], so that its machine is safe to delete. If ctx ends first, the removal may
// continue, and a repeated call waits for it. A removal that would lose data is rejected and
// changes nothing.
func (n *Node) RemoveMember(ctx context.Context, id uint64) ([]*kvdpb.Member, error) {
	return n.removeMember(ctx, id, false)
}

// RemoveMemberUnchecked is RemoveMember without the safety check.
func (n *Node) RemoveMemberUnchecked(ctx context.Context, id uint64) ([]*kvdpb.Member, error) {
	return n.removeMember(ctx, id, true)
}

func (n *Node) removeMember(ctx context.Context, id uint64, unchecked bool) ([]*kvdpb.Member, error) {
	_, err := n.updates.remove(ctx, id, unchecked)
	all, err := n.awaitChange(ctx, err, rpctypes.ErrGRPCMemberNotFound, func(v *clusterstate.View) bool { return v.Departs(id) && n.lists(v, id) })
	if (err == nil || errors.Is(err, rpctypes.ErrGRPCMemberNotFound)) && n.View().Member(id) != nil {
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: the removal of member %x was canceled", id)
	}
	return all, err
}

// ForceRemoveMember removes a member without the safety check, and takes it off the member list
// even if the cluster needs it. It returns once every Raft group has a quorum without the member.
func (n *Node) ForceRemoveMember(ctx context.Context, id uint64) ([]*kvdpb.Member, error) {
	if !n.View().Departs(id) {
		if _, err := n.updates.remove(ctx, id, true); err != nil {
			return nil, err
		}
	}
	if _, err := n.updates.changeMembers(ctx, kvdpb.PlacementResult_NONE, clusterstate.Command(&kvdpb.UnlistMember{Id: id})); err != nil {
		return nil, err
	}
	if err := n.await(ctx, func(v *clusterstate.View) bool { return !v.Needs(id) }); err != nil {
		return nil, err
	}
	return n.ListedMembers(), nil
}

// awaitChange waits until a promotion or removal is no longer pending, and returns the member list.
// err is the result of its command. The command fails with the error repeated if an earlier call
// has started the change. Tools take that error as success, so it is returned only if the change is
// complete.
func (n *Node) awaitChange(ctx context.Context, err, repeated error, pending func(*clusterstate.View) bool) ([]*kvdpb.Member, error) {
	if errors.Is(err, repeated) {
		if err = n.Barrier(ctx); err == nil && !pending(n.View()) {
			err = repeated
		}
	}
	if err == nil {
		err = n.await(ctx, func(v *clusterstate.View) bool { return !pending(v) })
	}
	if err != nil {
		return nil, err
	}
	return n.ListedMembers(), nil
}

// changeMembers applies a membership change and returns the new member list. If an attempt is
// applied but its response is lost, the retry is rejected because the change is already made. The
// parameter "satisfied" is the rejection code for that case. changeMembers treats it as success,
// but only on a retry.
func (u *updater) changeMembers(ctx context.Context, satisfied kvdpb.PlacementResult_Rejection, cmd *kvdpb.PlacementCommand) ([]*kvdpb.Member, error) {
	res, repeated, err := u.update(ctx, cmd)
	return u.changedMembers(ctx, satisfied, res, repeated, err)
}

// changedMembers converts the result of a membership change into the new member list or an etcd
// error.
func (u *updater) changedMembers(ctx context.Context, satisfied kvdpb.PlacementResult_Rejection,
	res *kvdpb.PlacementResult, repeated bool, err error) ([]*kvdpb.Member, error) {
	var rejected *RejectedError
	if errors.As(err, &rejected) && !(repeated && rejected.Rejection == satisfied) {
		return nil, memberError(rejected)
	}
	if err != nil && rejected == nil {
		return nil, err
	}
	// Wait until the change is applied locally, because the caller may read the view next.
	if err := u.Barrier(ctx); err != nil {
		return nil, err
	}
	if len(res.GetMembers()) == 0 {
		return u.Members(), nil
	}
	return res.Members, nil
}

// memberError turns a rejection into etcd's error.
func memberError(e *RejectedError) error {
	switch e.Rejection {
	case kvdpb.PlacementResult_NOT_FOUND:
		return rpctypes.ErrGRPCMemberNotFound
	case kvdpb.PlacementResult_MEMBER_EXISTS:
		return rpctypes.ErrGRPCMemberExist
	case kvdpb.PlacementResult_PEER_URL_EXISTS:
		return rpctypes.ErrGRPCPeerURLExist
	case kvdpb.PlacementResult_NOT_LEARNER:
		return rpctypes.ErrGRPCMemberNotLearner
	case kvdpb.PlacementResult_TOO_MANY_LEARNERS:
		return rpctypes.ErrGRPCTooManyLearners
	}
	return status.Error(codes.FailedPrecondition, "kvd: "+e.Reason)
}

// Ready reports whether a member is running and its replica of the placement group has caught up.
func (n *Node) Ready(ctx context.Context, member uint64) bool {
	m := n.View().Member(member)
	return m != nil && n.ready(ctx, m)
}

// AllCaughtUp waits until all other members have applied the entries that were committed before the
// call. The error names the members that did not confirm this.
func (n *Node) AllCaughtUp(ctx context.Context) error {
	members := n.Members()
	errs := make([]error, len(members))
	var wg sync.WaitGroup
	for i, m := range members {
		if m.Id != n.cfg.Member {
			wg.Go(func() { errs[i] = n.queryCaughtUp(ctx, m.Id) })
		}
	}
	wg.Wait()
	return errors.Join(errs...)
}

// membershipService describes the cluster to members and to processes that are about to join.
type membershipService struct {
	kvdpb.UnimplementedMembershipServer
	n *Node
}

// DescribeMethod is the full gRPC name of Membership.Describe, which a process may call before it
// is a member of the cluster.
const DescribeMethod = kvdpb.Membership_Describe_FullMethodName

// MembershipService returns the Membership gRPC service for the peer port. The service does not
// implement Join, which changes the membership, so the caller must add that method.
func (n *Node) MembershipService() kvdpb.MembershipServer { return &membershipService{n: n} }

// Describe implements kvdpb.MembershipServer.
func (s *membershipService) Describe(ctx context.Context, req *kvdpb.MembershipRequest) (*kvdpb.MembershipResponse, error) {
	if !req.Local {
		// Catch up with the raft log first. The joining member was added a moment ago, perhaps
		// through another member, so the local state may not list it yet.
		short, cancel := context.WithTimeout(ctx, 2*s.n.cfg.Election)
		defer cancel()
		if err := s.n.Barrier(short); err != nil {
			return nil, status.Errorf(codes.Unavailable, "kvd: the cluster's members are not known: %v", err)
		}
	}
	v := s.n.View()
	if !v.Initialized() {
		return nil, status.Error(codes.Unavailable, "kvd: the cluster has not been bootstrapped yet")
	}
	if err := version.Check(v.Level(), version.Level(req.Level), "this member"); err != nil && !req.Local {
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: %v", err)
	}
	return &kvdpb.MembershipResponse{
		ClusterId: v.ClusterID, Members: v.Members, Departing: v.Departing, Removed: v.RemovedMembers(), Level: uint32(v.Level()),
		Version: v.Map.Version(),
	}, nil
}
