package history

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// Reader reads the history of the cluster. Its errors are returned to clients. It reads the keys
// through the router, and looks up the times of revisions in the cluster state.
type Reader struct {
	*router.Router
	View func() *clusterstate.View
}

// pointInTime returns a revision together with the time at which it was created, if that is known.
// A revision that is newer than all recorded times was created within the last second, so it gets
// the current time.
func (p Reader) pointInTime(revision int64) *kvdpb.HistoryMoment {
	v := p.View()
	if v.Copied(revision) {
		return &kvdpb.HistoryMoment{Revision: revision}
	}
	times := v.Times()
	if m, ok := times.Of(revision); ok {
		return &kvdpb.HistoryMoment{Revision: revision, UnixMillis: m.UnixMillis}
	}
	if newest, ok := times.Newest(); ok && revision > newest.Revision {
		return &kvdpb.HistoryMoment{Revision: revision, UnixMillis: time.Now().UnixMilli()}
	}
	return &kvdpb.HistoryMoment{Revision: revision}
}

// Reach reports how far back the history can be read.
func (p Reader) Reach(ctx context.Context) (*kvdpb.HistoryReachResponse, error) {
	oldest, g, err := p.Oldest(ctx)
	if err != nil {
		return nil, err
	}
	resp := &kvdpb.HistoryReachResponse{Oldest: p.pointInTime(oldest), Newest: p.pointInTime(g.First), CompactRevision: g.Reading.CompactRevision}
	for m := range p.View().PointsInTime() {
		if m.Revision >= oldest && p.View().GapAt(m.UnixMillis) == nil {
			resp.Timed = &kvdpb.HistoryMoment{Revision: m.Revision, UnixMillis: m.UnixMillis}
			break
		}
	}
	return resp, nil
}

// Versions works like the method of router.Router, except that each version includes the time of
// its write.
func (p Reader) Versions(ctx context.Context, req *kvdpb.HistoryVersionsRequest) (*kvdpb.HistoryVersionsResponse, error) {
	resp, err := p.Router.Versions(ctx, req)
	if err != nil {
		return nil, err
	}
	for _, v := range resp.Versions {
		v.Moment = p.pointInTime(v.Moment.GetRevision())
	}
	return resp, nil
}

// Resolve finds the revision that a request refers to.
func (p Reader) Resolve(ctx context.Context, req *kvdpb.HistoryResolveRequest) (*kvdpb.HistoryResolveResponse, error) {
	oldest, g, err := p.Oldest(ctx)
	if err != nil {
		return nil, err
	}
	revision := req.GetRevision()
	if revision == 0 {
		at := time.UnixMilli(req.GetUnixMillis())
		if err := p.awaitTimestamps(ctx, at, g.First); err != nil {
			return nil, err
		}
		return p.resolveTime(at, oldest, g.First)
	}
	switch {
	case revision > g.First:
		return nil, rpctypes.ErrGRPCFutureRev
	case revision < oldest || p.View().Lost(revision):
		return nil, rpctypes.ErrGRPCCompacted
	}
	return &kvdpb.HistoryResolveResponse{Moments: []*kvdpb.HistoryMoment{p.pointInTime(revision)}}, nil
}

// timestampTimeout limits the wait for the timestamps of the newest revisions, and timestampPoll is
// how often they are looked up meanwhile.
const (
	timestampTimeout = 4 * time.Second
	timestampPoll    = 50 * time.Millisecond
)

// awaitTimestamps waits until the cluster state shows which of the revisions up to current were
// created before a time in the past. Their timestamps are recorded about a second late, and later
// after a pause or a failover.
func (p Reader) awaitTimestamps(ctx context.Context, at time.Time, current int64) error {
	if time.Since(at) <= 0 {
		return nil
	}
	for range timestampTimeout / timestampPoll {
		v := p.View()
		newest, ok := v.Times().Newest()
		if !ok || newest.Revision >= current || newest.UnixMillis > at.UnixMilli() || !v.OwnsHistory() || v.TimestampInterval() > time.Second {
			return nil
		}
		if !timeutil.Sleep(ctx, timestampPoll) {
			return status.FromContextError(ctx.Err()).Err()
		}
	}
	return status.Errorf(codes.Unavailable, "kvd: the time of revision %d is not recorded yet; retry, or give a revision instead", current)
}

// maxClockSkew is how far the client's clock may be ahead of this member's.
const maxClockSkew = 2 * time.Second

func (p Reader) resolveTime(at time.Time, oldest, newest int64) (*kvdpb.HistoryResolveResponse, error) {
	switch ago, gap := time.Since(at), p.View().GapAt(at.UnixMilli()); {
	case ago < -maxClockSkew:
		return nil, status.Error(codes.OutOfRange, "kvd: the requested time is in the future")
	case gap != nil:
		return nil, status.Errorf(codes.OutOfRange, "kvd: %v", archive.StandbyGapError(gap, at.UTC()))
	case ago <= 0:
		return &kvdpb.HistoryResolveResponse{Moments: []*kvdpb.HistoryMoment{{Revision: newest, UnixMillis: at.UnixMilli()}}}, nil
	}
	v, resp := p.View(), &kvdpb.HistoryResolveResponse{}
	found := v.At(at.UnixMilli(), time.Now().UnixMilli())
	for _, m := range found {
		if m.Revision >= oldest && !v.Lost(m.Revision) {
			resp.Moments = append(resp.Moments, &kvdpb.HistoryMoment{Revision: m.Revision, UnixMillis: m.UnixMillis})
		}
	}
	// If the time is ambiguous, the only candidate that is still retained may be the wrong one.
	if len(resp.Moments) > 1 || len(resp.Moments) == 1 && len(found) == 1 {
		return resp, nil
	}
	for m := range v.PointsInTime() {
		if m.Revision < oldest || m.UnixMillis <= at.UnixMilli() {
			continue
		}
		since := time.UnixMilli(m.UnixMillis).UTC().Format(time.RFC3339)
		if v.Copied(m.Revision) && m.Revision > oldest {
			return nil, status.Errorf(codes.OutOfRange, "kvd: revisions up to %d were copied in a migration or restore, "+
				"so times before %s are unknown; give a revision instead", m.Revision, since)
		}
		return nil, status.Errorf(codes.OutOfRange, "kvd: history reaches back to %s, revision %d", since, m.Revision)
	}
	return nil, status.Errorf(codes.OutOfRange,
		"kvd: no reliable revision timestamp covers that time; give a revision instead, of which the oldest is %d", oldest)
}
