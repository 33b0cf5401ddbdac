package router

import (
	"bytes"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// checkLearned asserts that the descriptors learned from redirects are sorted and do not overlap
// (invariant 2 of [routes]).
func checkLearned(learned []*kvdpb.Descriptor) {
	for i := 1; i < len(learned); i++ {
		a, b := learned[i-1], learned[i]
		invariants.Assert(bytes.Compare(a.End, b.Start) <= 0, "router: the learned shards %d and %d overlap", a.Shard, b.Shard)
	}
}

// checkPieces asserts that the per-shard pieces of a span cover the span exactly once, and that
// each piece lies within its shard.
func checkPieces(span keyspace.Span, pieces []piece) {
	at := span.Start
	for _, p := range pieces {
		invariants.Assert(bytes.Equal(p.span.Start, at) && !p.span.Empty(), "router: piece %v of %v does not continue at %q", p.span, span, at)
		shard := keyspace.Span{Start: p.desc.Start, End: p.desc.End}
		invariants.Assert(shard.ContainsSpan(p.span), "router: piece %v is routed to shard %d, which has %v", p.span, p.desc.Shard, shard)
		at = p.span.End
	}
	invariants.Assert(span.Empty() || bytes.Equal(at, span.End), "router: the pieces of %v end at %q", span, at)
}

// checkRangeAt asserts that the response to a cross-shard range respects the request's limit,
// contains each key only once, and contains no version newer than the revision at which the shards
// were read.
func checkRangeAt(req *pb.RangeRequest, resp *pb.RangeResponse, revision int64) {
	invariants.Assert(req.Limit <= 0 || int64(len(resp.Kvs)) <= req.Limit, "router: %d keys exceed the limit of %d", len(resp.Kvs), req.Limit)
	seen := make(map[string]bool, len(resp.Kvs))
	for _, kv := range resp.Kvs {
		invariants.Assert(kv.ModRevision <= revision, "router: a read at revision %d returns %q at revision %d", revision, kv.Key, kv.ModRevision)
		invariants.Assert(!seen[string(kv.Key)], "router: a range returns %q twice", kv.Key)
		seen[string(kv.Key)] = true
	}
}
