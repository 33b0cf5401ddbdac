package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// ShardOperations changes the placement of shards and the cluster settings. Errors are gRPC
// statuses.
type ShardOperations interface {
	// Transfer makes a member the preferred owner of a shard, and returns once the member serves
	// the shard. If member is 0, Transfer clears the shard's preferred owner instead.
	Transfer(ctx context.Context, shard, member uint64) error
	// Move replaces the replica on one member with a replica on another member.
	Move(ctx context.Context, shard, from, to uint64, wait bool) (replica uint64, err error)
	// Merge merges a shard's right neighbor into the shard, and returns the neighbor's ID. If the
	// parameter right is not 0, it is the expected ID of the neighbor, and Merge fails on a
	// mismatch.
	Merge(ctx context.Context, shard, right uint64, wait bool) (absorbed uint64, err error)
	// Rebuild recreates a member's replica of a shard from the other replicas. If member is 0, it
	// rebuilds the replica that has diverged. The new replica's ID is returned only if wait is set.
	Rebuild(ctx context.Context, shard, member uint64, wait bool) (rebuilt, replica uint64, err error)
	// Cancel cancels the operation in progress on a shard, and returns its description.
	Cancel(ctx context.Context, shard uint64) (what string, err error)
	// Rebalance runs the scheduler now, and returns its decisions.
	Rebalance(ctx context.Context) (decisions []string, err error)
	// ListOperations lists the scheduler's running and waiting operations.
	ListOperations(ctx context.Context) (*kvdpb.ListOperationsResponse, error)
	// MoveLeader makes a member the leader. It can be called on any member.
	MoveLeader(ctx context.Context, to uint64) error
	Settings(ctx context.Context) ([]clusterstate.Setting, error)
	ChangeSetting(ctx context.Context, name, value string, reset bool) (clusterstate.Setting, error)
}

// Transfer implements kvdpb.ShardAdminServer.
func (s *server) Transfer(ctx context.Context, req *kvdpb.ShardTransferRequest) (*kvdpb.ShardTransferResponse, error) {
	err := s.Operations.Transfer(ctx, req.Id, req.MemberId)
	return &kvdpb.ShardTransferResponse{OwnerMemberId: req.MemberId}, err
}

// Move implements kvdpb.ShardAdminServer.
func (s *server) Move(ctx context.Context, req *kvdpb.ShardMoveRequest) (*kvdpb.ShardMoveResponse, error) {
	if req.FromMemberId == req.ToMemberId {
		return nil, status.Error(codes.InvalidArgument, "kvd: cannot move a replica from a member to itself")
	}
	replica, err := s.Operations.Move(ctx, req.Id, req.FromMemberId, req.ToMemberId, !req.NoWait)
	return &kvdpb.ShardMoveResponse{ReplicaId: replica}, err
}

// Merge implements kvdpb.ShardAdminServer.
func (s *server) Merge(ctx context.Context, req *kvdpb.ShardMergeRequest) (*kvdpb.ShardMergeResponse, error) {
	absorbed, err := s.Operations.Merge(ctx, req.Id, req.RightId, !req.NoWait)
	if err != nil {
		return nil, err
	}
	i, err := s.Router.Shard(ctx, req.Id)
	if err != nil {
		return nil, err
	}
	return &kvdpb.ShardMergeResponse{Shard: s.info(i), AbsorbedId: absorbed}, nil
}

// Rebuild implements kvdpb.ShardAdminServer.
func (s *server) Rebuild(ctx context.Context, req *kvdpb.ShardRebuildRequest) (*kvdpb.ShardRebuildResponse, error) {
	member, replica, err := s.Operations.Rebuild(ctx, req.Id, req.MemberId, !req.NoWait)
	return &kvdpb.ShardRebuildResponse{MemberId: member, ReplicaId: replica}, err
}

// Cancel implements kvdpb.ShardAdminServer.
func (s *server) Cancel(ctx context.Context, req *kvdpb.ShardCancelRequest) (*kvdpb.ShardCancelResponse, error) {
	what, err := s.Operations.Cancel(ctx, req.Id)
	return &kvdpb.ShardCancelResponse{Cancelled: what}, err
}

// Rebalance implements kvdpb.ShardAdminServer.
func (s *server) Rebalance(ctx context.Context, _ *kvdpb.RebalanceRequest) (*kvdpb.RebalanceResponse, error) {
	decisions, err := s.Operations.Rebalance(ctx)
	return &kvdpb.RebalanceResponse{Decisions: decisions}, err
}

// ListOperations implements kvdpb.ShardAdminServer.
func (s *server) ListOperations(ctx context.Context, _ *kvdpb.ListOperationsRequest) (*kvdpb.ListOperationsResponse, error) {
	return s.Operations.ListOperations(ctx)
}

// MoveLeader implements kvdpb.ShardAdminServer.
func (s *server) MoveLeader(ctx context.Context, req *kvdpb.MoveLeaderRequest) (*kvdpb.MoveLeaderResponse, error) {
	err := s.Operations.MoveLeader(ctx, req.MemberId)
	return &kvdpb.MoveLeaderResponse{}, err
}

// Settings implements kvdpb.ShardAdminServer.
func (s *server) Settings(ctx context.Context, _ *kvdpb.SettingsRequest) (*kvdpb.SettingsResponse, error) {
	all, err := s.Operations.Settings(ctx)
	if err != nil {
		return nil, err
	}
	resp := &kvdpb.SettingsResponse{}
	for _, one := range all {
		resp.Settings = append(resp.Settings, setting(one))
	}
	return resp, nil
}

// ChangeSetting implements kvdpb.ShardAdminServer.
func (s *server) ChangeSetting(ctx context.Context, req *kvdpb.ChangeSettingRequest) (*kvdpb.ChangeSettingResponse, error) {
	one, err := s.Operations.ChangeSetting(ctx, req.Name, req.Value, req.Reset_)
	return &kvdpb.ChangeSettingResponse{Setting: setting(one)}, err
}

func setting(s clusterstate.Setting) *kvdpb.Setting {
	return &kvdpb.Setting{Name: s.Name, Value: s.Value, Default: s.Default, Set: s.Set, Description: s.Description}
}

// RemoveMember implements kvdpb.ShardAdminServer.
func (s *server) RemoveMember(ctx context.Context, req *kvdpb.RemoveMemberRequest) (*kvdpb.RemoveMemberResponse, error) {
	remove := s.Remove
	if req.Force {
		if remove = s.ForceRemove; remove == nil {
			return nil, status.Error(codes.Unimplemented, "kvd: forced member removal is not supported here")
		}
	}
	if _, err := remove(ctx, req.MemberId); err != nil {
		return nil, admission.MembershipError(ctx, err)
	}
	return &kvdpb.RemoveMemberResponse{ClusterId: s.Cluster.ClusterID()}, nil
}
