package shards

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
