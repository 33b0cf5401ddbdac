package router

import (
	"bytes"
	"context"
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// versionsBytes is the approximate size limit of a page of versions.
const versionsBytes = 1 << 20

// Versions lists the versions of a key, newest first. The caller must have filled in the request's
// defaults. In the response, the Moment field of each version has its revision set, but not its
// time.
func (r *Router) Versions(ctx context.Context, req *kvdpb.HistoryVersionsRequest) (*kvdpb.HistoryVersionsResponse, error) {
	oldest, g, err := r.Oldest(ctx)
	if err != nil {
		return nil, err
	}
	p := readPoint{at: g.First, reading: g.Reading}
	if req.Before > 0 {
		p.at = min(p.at, req.Before-1)
	}
	if p.at < oldest {
		return &kvdpb.HistoryVersionsResponse{Oldest: oldest}, nil
	}
	f := r.shardClient.takeFlight()
	defer r.shardClient.putFlight(f)
	span := keyspace.Key(keyspace.User(req.Key))
	for attempt := 0; ; attempt++ {
		resp, err := r.reads.tryVersions(ctx, span, p, &kvdpb.ShardVersionsRequest{Oldest: oldest, Versions: req})
		if err == nil {
			return resp, nil
		}
		if !mendable(err) || ctx.Err() != nil {
			return nil, clientError(err)
		}
		if err := r.shardClient.pause(ctx, f, r.shardClient.routes.lookup(span.Start), attempt, err); err != nil {
			return nil, clientError(err)
		}
	}
}

// tryVersions makes one attempt to list a key's versions. It asks the shard's owner to confirm that
// all writes up to the read revision are applied, and then reads the versions from a local replica
// or from the owner's member.
func (r *reader) tryVersions(ctx context.Context, key keyspace.Span, p readPoint, req *kvdpb.ShardVersionsRequest) (*kvdpb.HistoryVersionsResponse, error) {
	spec, rep, member, err := r.confirmed(ctx, scanSpec{span: key}, p)
	if err != nil {
		return nil, err
	}
	req.Shard, req.Generation, req.Applied, req.Newest = spec.shard, spec.generation, spec.applied, spec.at
	if rep != nil {
		return r.copies.readVersions(ctx, rep, req)
	}
	conn, err := r.shardClient.conn(member)
	if err != nil {
		return nil, err
	}
	ctx, done := r.shardClient.links.To(member).Track(ctx, req.Shard)
	defer done()
	return kvdpb.NewShardsClient(conn).Versions(ctx, req)
}

// readVersions lists versions from a replica of this member.
func (c *copies) readVersions(ctx context.Context, rep Replica, req *kvdpb.ShardVersionsRequest) (*kvdpb.HistoryVersionsResponse, error) {
	view, err := rep.View(ctx, req.Generation, req.Applied, 0)
	if err != nil {
		return nil, err
	}
	defer view.Close()
	span := keyspace.Key(keyspace.User(req.Versions.Key))
	if !view.Span().ContainsSpan(span) {
		return nil, ErrStaleView
	}
	// The replica may have discarded more history since the request was built, so report the later
	// of the two oldest revisions.
	resp := &kvdpb.HistoryVersionsResponse{Oldest: max(req.Oldest, view.CompactRevision())}
	if resp.Oldest > req.Newest {
		return resp, nil
	}
	size := 0
	err = view.Versions(ctx, span, resp.Oldest, req.Newest, func(v *mvcc.Version) error {
		switch n := len(resp.Versions); {
		case v.Passing: // skip a version that was never visible to readers
			return nil
		case n >= int(req.Versions.Limit), n > 0 && size >= versionsBytes:
			resp.Next = resp.Versions[n-1].Moment.Revision
			return errEnough
		}
		out := &kvdpb.HistoryVersion{
			Moment: &kvdpb.HistoryMoment{Revision: v.Revision}, Deleted: v.Tombstone,
			CreateRevision: v.Create, Version: v.Version, Lease: v.Lease, ValueBytes: int64(len(v.Value)),
			Writer: writers.Message(v.Writer),
		}
		if req.Versions.Values {
			out.Value = bytes.Clone(v.Value)
			size += len(v.Value)
		}
		resp.Versions = append(resp.Versions, out)
		return nil
	})
	if err != nil && !errors.Is(err, errEnough) {
		return nil, c.unreadable(req.Shard, err)
	}
	return resp, nil
}

// Versions implements kvdpb.ShardsServer.
func (c *copies) Versions(ctx context.Context, req *kvdpb.ShardVersionsRequest) (*kvdpb.HistoryVersionsResponse, error) {
	if len(req.GetVersions().GetKey()) == 0 || req.Oldest <= 0 || req.Newest < req.Oldest || req.Versions.Limit == 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: versions of no key between two revisions")
	}
	return serveCopy(c, req.Shard, func(rep Replica) (*kvdpb.HistoryVersionsResponse, error) { return c.readVersions(ctx, rep, req) })
}
