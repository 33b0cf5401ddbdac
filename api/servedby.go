package api

import (
	"bytes"
	"context"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/admission"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/proto/servedby"
	"github.com/kvd-io/kvd/router"
)

// KVRequests counts the KV requests of this member's clients, and those among them that asked for
// the owner, as clients of package direct do every second.
func (s *Server) KVRequests() (all, routeQueries int64) {
	return int64(s.Work().Requests), s.routeQueries.Load()
}

// reportServedBy tells a client which member executed its request, and which key range that member
// owns. The range is narrowed to the keys that the user may read.
func (s *kvServer) reportServedBy(ctx context.Context, req proto.Message, res *router.Response) {
	s.routeQueries.Add(1)
	m := &kvdpb.ServedBy{GatewayMemberId: s.member}
	defer func() { servedby.Answer(ctx, m) }()
	if res.Shard == nil || res.Owner == 0 {
		return
	}
	start, ok := keyspace.UserKey(res.Shard.Start)
	if !ok {
		return
	}
	end, _ := keyspace.UserKey(res.Shard.End)
	if !s.admit.Auth.Off() {
		var from, to []byte
		around := func(c *auth.Caller) error {
			from, to = c.Around(admission.FirstKey(req))
			return nil
		}
		if s.admit.Auth.Run(ctx, around, func(context.Context) error { return nil }) != nil {
			return
		}
		start, end = intersect(start, end, from, to)
	}
	m.OwnerMemberId, m.Start, m.End = res.Owner, start, end
}

// intersect returns the intersection of two key ranges. An empty end means no upper bound.
func intersect(start, end, from, to []byte) (first, behind []byte) {
	if bytes.Compare(from, start) > 0 {
		start = from
	}
	if len(to) > 0 && (len(end) == 0 || bytes.Compare(to, end) < 0) {
		end = to
	}
	return start, end
}
