package shards

import (
	"bytes"
	"cmp"
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// Router finds shards and queries their owners. *router.Router implements it.
type Router interface {
	Shard(ctx context.Context, id uint64) (router.ShardInfo, error)
	ShardsAmong(ctx context.Context, choose func(live []*kvdpb.Descriptor) []*kvdpb.Descriptor) ([]router.ShardInfo, uint64, error)
}

// Cluster is this member's view of the cluster. *placement.Node implements it.
type Cluster interface {
	ClusterID() uint64
	Members() []*kvdpb.Member
	StandingAlarms() []*kvdpb.Alarm
}

// Config holds the dependencies of the feature.
type Config struct {
	Router     Router
	Cluster    Cluster
	Operations Operations
	SplitAt    func(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error)
	// Scheduled, which may be nil, lists the scheduler's running and waiting operations.
	Scheduled func(ctx context.Context) (*kvdpb.ListOperationsResponse, error)
	// Remove removes a member. ForceRemove, which may be nil, skips the safety checks.
	Remove, ForceRemove func(ctx context.Context, id uint64) ([]*kvdpb.Member, error)
	// Alive, which may be nil, reports whether a member is connected to this one.
	Alive func(member uint64) bool
}

type server struct {
	kvdpb.UnimplementedShardAdminServer
	Config
}

var policies = feature.Policies{
	"Settings":           {Cost: feature.Essential},
	"List Show":          {Cost: feature.Metered, Memory: feature.HoldsList, Availability: feature.WithoutQuorum},
	"ListOperations":     {Cost: feature.Metered},
	"Split Move Rebuild": {Cost: feature.Essential, Storage: feature.StoresData, Audit: feature.AuditAll},

	"Transfer Merge Cancel Rebalance ChangeSetting MoveLeader RemoveMember": {Cost: feature.Essential, Audit: feature.AuditAll},
}

// New returns the feature that serves the ShardAdmin methods for managing shards. periodic lists
// the background loops that measure and balance the shards.
func New(cfg Config, periodic ...feature.Loop) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.ShardAdmin_ServiceDesc, &server{Config: cfg}, policies), Periodic: periodic}
}

// Show implements kvdpb.ShardAdminServer.
func (s *server) Show(ctx context.Context, req *kvdpb.ShardShowRequest) (*kvdpb.ShardShowResponse, error) {
	i, err := s.Router.Shard(ctx, req.Id)
	if err != nil {
		return nil, err
	}
	return &kvdpb.ShardShowResponse{Shard: s.info(i)}, nil
}

// Split implements kvdpb.ShardAdminServer.
func (s *server) Split(ctx context.Context, req *kvdpb.ShardSplitRequest) (*kvdpb.ShardSplitResponse, error) {
	if len(req.Key) == 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: the key to split at is empty")
	}
	left, right, err := s.SplitAt(ctx, req.Key)
	if err != nil {
		return nil, err
	}
	resp := &kvdpb.ShardSplitResponse{}
	for _, half := range []struct {
		desc *kvdpb.Descriptor
		to   **kvdpb.ShardInfo
	}{{left, &resp.Left}, {right, &resp.Right}} {
		i, err := s.Router.Shard(ctx, half.desc.Shard)
		if err != nil {
			// Fall back to the descriptor that the split returned. The split is complete, but this
			// member may not have applied it yet.
			i = router.ShardInfo{Descriptor: half.desc}
		}
		*half.to = s.info(i)
	}
	return resp, nil
}

func (s *server) info(i router.ShardInfo) *kvdpb.ShardInfo {
	d := i.Descriptor
	out := &kvdpb.ShardInfo{
		Id: d.Shard, Generation: d.Generation, SizeBytes: -1, Keys: -1, Phase: "unknown",
		PreferredOwnerMemberId: d.PreferredOwner,
	}
	out.Start, out.StartInternal = bound(d.Start)
	if !bytes.Equal(d.End, keyspace.Max()) {
		out.End, out.EndInternal = bound(d.End)
	}
	out.Operation = i.Operation.Words(d, s.nameOrID)
	if i.Operation == clusterstate.Splitting && i.Child != nil {
		seeded, replicas := clusterstate.SplitProgress(i.Child)
		out.Operation += fmt.Sprintf(" to shard %d (%d of %d)", i.Child.Shard, seeded, replicas)
	}
	applied := i.Status.GetAppliedIndex()
	for _, r := range d.Replicas {
		replica := &kvdpb.ShardReplica{
			ReplicaId: r.Replica, MemberId: r.Member, MemberName: s.name(r.Member),
			NonVoting: r.NonVoting, Joining: r.Joining, Leaving: r.Leaving,
			Down: s.Alive != nil && !s.Alive(r.Member), Rebuild: r.Rebuild,
			Corrupt: !r.Joining && clusterstate.Corrupt(s.Cluster.StandingAlarms(), d.Shard, r.Member),
		}
		for _, o := range d.Replicas {
			if r.Replaces != 0 && o.Replica == r.Replaces {
				replica.ReplacesMemberId = o.Member
			}
		}
		if r.Joining {
			replica.AppliedIndex = i.Joining.GetAppliedIndex()
			// Show the catch-up progress. Use the larger index as the total, because the joining
			// replica's report may be newer than the owner's.
			out.Operation += fmt.Sprintf(" (%d of %d)", replica.AppliedIndex, max(applied, replica.AppliedIndex))
		}
		out.Replicas = append(out.Replicas, replica)
	}
	if st := i.Status; st != nil {
		out.OwnerMemberId, out.OwnerMemberName, out.Epoch = st.OwnerMember, s.name(st.OwnerMember), st.Epoch
		out.SizeBytes, out.Keys, out.AppliedIndex, out.Revision = st.SizeBytes, st.Keys, st.AppliedIndex, st.Revision
		out.Phase = cmp.Or(st.Phase, out.Phase)
		if len(st.AwaitedKeys) > 0 {
			out.Phase = phaseBlocked
		}
		out.Traffic = st.Traffic
	}
	out.Explanation = s.explain(out)
	return out
}

// bound decodes the start or end key of a shard.
func bound(encoded []byte) (key []byte, internal bool) {
	if key, ok := keyspace.UserKey(encoded); ok {
		return key, false
	}
	key, internal = keyspace.InternalName(encoded)
	return key, internal
}

func (s *server) name(member uint64) string {
	for _, m := range s.Cluster.Members() {
		if m.Id == member {
			return m.Name
		}
	}
	return ""
}

// nameOrID returns a member's name, or its ID in etcdctl's format.
func (s *server) nameOrID(member uint64) string {
	if name := s.name(member); name != "" {
		return name
	}
	return fmt.Sprintf("%x", member)
}
