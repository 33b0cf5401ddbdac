package router

import (
	"context"
	"fmt"
	"sync/atomic"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// historian is a Replica that takes the history of a standby's source; see shard.Replica.History.
type historian interface {
	History(ctx context.Context, req *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error)
}

// History is what some revisions of a standby's source did: whole revisions, in their order.
type History struct {
	// Auth is the auth version of the standby's session.
	Auth uint64
	// Exact is that of the standby.
	Exact  int64
	Events []*kvdpb.HistoryEvent
}

// WriteHistory brings a history to the owners of its keys, and returns when all of them have
// written it. It may be repeated, whatever it ended in. A history without events goes to all
// shards: when it returns, nothing of an earlier session is written any more. newest is the largest
// revision that a shard which was asked has.
func (r *Router) WriteHistory(ctx context.Context, h *History) (newest int64, err error) {
	pieces, ok := r.routes.split(keyspace.All())
	if !ok {
		return 0, clientError(errNoRoute)
	}
	var most atomic.Int64
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxParallel)
	for _, p := range pieces {
		events := within(h.Events, p.span)
		if len(events) == 0 && len(h.Events) > 0 {
			continue
		}
		group.Go(func() error {
			revision, err := r.writePiece(ctx, h, events, p.span)
			for now := most.Load(); revision > now && !most.CompareAndSwap(now, revision); now = most.Load() {
			}
			return err
		})
	}
	err = group.Wait()
	return most.Load(), clientError(err)
}

// within returns the events of a span's keys.
func within(events []*kvdpb.HistoryEvent, span keyspace.Span) (some []*kvdpb.HistoryEvent) {
	var key []byte
	for _, e := range events {
		if key = keyspace.AppendUser(key[:0], e.GetKey()); span.Contains(key) {
			some = append(some, e)
		}
	}
	return some
}

// writePiece writes the events of what was one shard when its caller looked. Where it was split
// since, each owner says which part it took.
func (r *Router) writePiece(ctx context.Context, h *History, events []*kvdpb.HistoryEvent, span keyspace.Span) (newest int64, err error) {
	f := r.courier.takeFlight()
	defer r.courier.putFlight(f)
	for attempt := 0; !span.Empty(); {
		d := r.routes.lookup(span.Start)
		var answer *kvdpb.HistoryAnswer
		if d == nil {
			err = errNoRoute
		} else {
			answer, err = r.tryHistory(ctx, d, &kvdpb.HistoryRequest{Start: span.Start, End: span.End, Auth: h.Auth, Exact: h.Exact, Events: events}, attempt)
		}
		if err == nil {
			newest = max(newest, answer.Revision)
			span.Start = answer.End
			events = within(events, span)
			attempt = 0
			continue
		}
		if attempt, err = r.courier.nextTry(ctx, f, d, attempt, false, err); err != nil {
			return newest, err
		}
	}
	return newest, nil
}

func (r *Router) tryHistory(ctx context.Context, d *kvdpb.Descriptor, req *kvdpb.HistoryRequest, attempt int) (*kvdpb.HistoryAnswer, error) {
	local, member, err := r.courier.target(d, attempt)
	if err != nil {
		return nil, err
	}
	if h, ok := local.(historian); ok {
		return h.History(ctx, req)
	}
	conn, err := r.cfg.Mesh.Conn(member)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errNoRoute, err)
	}
	req.Shard = d.Shard
	answer, err := kvdpb.NewHistoriesClient(conn).Write(ctx, req)
	if err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, fmt.Errorf("%w: %w", errConnectionLost, err)
	}
	if err = failureOf(member, answer.Failure); err != nil {
		return nil, err
	}
	return answer, nil
}

// historyServer serves the histories that other members send.
type historyServer struct {
	kvdpb.UnimplementedHistoriesServer
	r *Router
}

// Write implements kvdpb.HistoriesServer.
func (s *historyServer) Write(ctx context.Context, req *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error) {
	rep, ok := s.r.cfg.Replicas.Replica(req.Shard)
	h, able := rep.(historian)
	if !ok || !able {
		return &kvdpb.HistoryAnswer{Failure: appendError(nil, errNoReplica)}, nil
	}
	answer, err := h.History(ctx, req)
	if err != nil {
		return &kvdpb.HistoryAnswer{Failure: appendError(nil, err)}, nil
	}
	return answer, nil
}
