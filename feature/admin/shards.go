package admin

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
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
	ActiveAlarms() []*kvdpb.Alarm
}

// ShardServiceConfig holds the dependencies of the feature.
type ShardServiceConfig struct {
	Router     Router
	Cluster    Cluster
	Operations ShardOperations
	SplitAt    func(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error)
	// Remove removes a member. ForceRemove skips the safety checks, and is nil in a tenant.
	Remove, ForceRemove func(ctx context.Context, id uint64) ([]*kvdpb.Member, error)
	// Alive reports whether a member is connected to this one.
	Alive func(member uint64) bool
}

type server struct {
	kvdpb.UnimplementedShardAdminServer
	ShardServiceConfig
}

var policies = feature.Policies{
	"Settings":           {Cost: feature.Essential},
	"List Show":          {Cost: feature.Metered, Memory: feature.HoldsList, Availability: feature.WithoutQuorum},
	"ListOperations":     {Cost: feature.Metered},
	"Split Move Rebuild": {Cost: feature.Essential, Storage: feature.StoresData, Audit: feature.AuditAll},

	"Transfer Merge Cancel Rebalance ChangeSetting MoveLeader RemoveMember": {Cost: feature.Essential, Audit: feature.AuditAll},
}

// NewShardService returns the feature that serves the ShardAdmin methods for managing shards.
// periodic lists the background loops that measure and balance the shards.
func NewShardService(cfg ShardServiceConfig, periodic ...feature.Loop) feature.Feature {
	return feature.Feature{Methods: feature.Service(&kvdpb.ShardAdmin_ServiceDesc, &server{ShardServiceConfig: cfg}, policies), Periodic: periodic}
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
			Down: !s.Alive(r.Member), Rebuild: r.Rebuild,
			Corrupt: !r.Joining && clusterstate.Corrupt(s.Cluster.ActiveAlarms(), d.Shard, r.Member),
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

// List implements kvdpb.ShardAdminServer. If the list is sorted by key, List selects the requested
// page first, and then queries only the owners of the shards on that page.
func (s *server) List(ctx context.Context, req *kvdpb.ShardListRequest) (*kvdpb.ShardListResponse, error) {
	order := orders[req.Order]
	if order == nil && req.Order != kvdpb.ShardListRequest_KEY {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: unknown shard sort order %d", req.Order)
	}
	resp := &kvdpb.ShardListResponse{}
	infos, version, err := s.Router.ShardsAmong(ctx, func(live []*kvdpb.Descriptor) []*kvdpb.Descriptor {
		if len(req.Find) > 0 {
			live = slices.DeleteFunc(slices.Clone(live), func(d *kvdpb.Descriptor) bool { return !s.matches(d, req.Find) })
		}
		resp.Total = uint32(len(live))
		if order == nil {
			live = page(live, req)
		}
		return live
	})
	if err != nil {
		return nil, err
	}
	resp.MapVersion = version
	for _, i := range infos {
		resp.Shards = append(resp.Shards, s.info(i))
	}
	if order != nil {
		slices.SortStableFunc(resp.Shards, order)
		resp.Shards = page(resp.Shards, req)
	}
	return resp, nil
}

// page applies the offset and limit of a request.
func page[S any](all []S, req *kvdpb.ShardListRequest) []S {
	all = all[min(int(req.Offset), len(all)):]
	if req.Limit > 0 {
		all = all[:min(int(req.Limit), len(all))]
	}
	return all
}

// matches reports whether a shard matches the search term find. The term may be a key in the
// shard's range, the shard's ID, or the name of a member that has a replica of the shard.
func (s *server) matches(d *kvdpb.Descriptor, find []byte) bool {
	if key := keyspace.User(find); bytes.Compare(d.Start, key) <= 0 && bytes.Compare(key, d.End) < 0 {
		return true
	}
	name := string(find)
	return name == strconv.FormatUint(d.Shard, 10) ||
		slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool { return s.name(r.Member) == name })
}

// orders has the comparison function of each sort order that needs status reports from the shards'
// owners.
var orders = map[kvdpb.ShardListRequest_Order]func(a, b *kvdpb.ShardInfo) int{
	kvdpb.ShardListRequest_BUSIEST: func(a, b *kvdpb.ShardInfo) int {
		return cmp.Compare(b.Traffic.GetReads()+b.Traffic.GetWrites(), a.Traffic.GetReads()+a.Traffic.GetWrites())
	},
	kvdpb.ShardListRequest_LARGEST:  func(a, b *kvdpb.ShardInfo) int { return cmp.Compare(b.SizeBytes, a.SizeBytes) },
	kvdpb.ShardListRequest_TROUBLED: func(a, b *kvdpb.ShardInfo) int { return cmp.Compare(severity(b), severity(a)) },
}

// severity ranks shards by how urgently they need attention.
func severity(s *kvdpb.ShardInfo) int {
	switch {
	case s.OwnerMemberId == 0:
		return 3
	case slices.ContainsFunc(s.Replicas, func(r *kvdpb.ShardReplica) bool { return r.Down || r.Corrupt }):
		return 2
	case s.Operation != "" || s.Explanation != "":
		return 1
	}
	return 0
}

// phaseBlocked replaces the phase of an owner whose writes wait for another shard.
const phaseBlocked = "blocked"

// phaseDescriptions explain what each phase means for clients.
var phaseDescriptions = map[shard.Phase]string{
	shard.PhaseClaiming:  "a replica is taking over ownership; requests wait",
	shard.PhaseWaiting:   "the new owner is waiting for the previous owner's read lease to expire; requests wait",
	shard.PhaseSplitting: "part of the shard is being split off; requests for that part wait briefly",
	shard.PhaseMerging:   "the shard is being merged into its left neighbor; requests wait briefly",
	shard.PhaseFollowing: "no owner responds; the replicas are electing one, and requests wait",
	shard.PhaseUnfed:     "a replica is missing data and is about to be replaced; no owner responds",
	shard.PhaseFailed:    "the only replica that responds has lost data",
	phaseBlocked:         "writes wait for another shard to report the outcome of a cross-shard transaction",
	"unknown":            "no member with a replica responds",
}

// explain describes the state of a shard. It returns "" if the shard is served and all of its
// replicas are up.
func (s *server) explain(shown *kvdpb.ShardInfo) string {
	var down []string
	voters, up := 0, 0
	for _, r := range shown.Replicas {
		if r.Down {
			down = append(down, s.nameOrID(r.MemberId))
		}
		if !r.NonVoting {
			voters++
			if !r.Down {
				up++
			}
		}
	}
	words := phaseDescriptions[shard.Phase(shown.Phase)]
	if len(down) == 0 {
		return words
	}
	are := strings.Join(down, ", ") + " is down"
	if len(down) > 1 {
		are = strings.Join(down, ", ") + " are down"
	}
	switch {
	case !replication.IsQuorum(up, voters):
		return fmt.Sprintf("no majority, because %s: the shard cannot be read or written", are)
	case words == "":
		return fmt.Sprintf("%s; the other replicas serve the shard", are)
	}
	return fmt.Sprintf("%s; %s", are, words)
}
