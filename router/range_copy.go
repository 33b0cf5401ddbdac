package router

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard/eval"
)

const (
	// copyThreshold is the number of keys above which a range is cheaper to read from the gateway's
	// own replica than from a remote owner. It is compared with the request's limit.
	copyThreshold = 16
	// copyWait is how long a gateway waits for its own replica to catch up. After that, it reads
	// from the owner instead.
	copyWait = 50 * time.Millisecond
)

// readPiece reads a range within one shard. If the range may be large and the owner is remote, it
// reads the local replica. Otherwise it reads from the owner.
//
// The error link.ErrTooLarge tells the caller to stream the range instead. readPiece returns it if
// the response is large. It also returns it, whatever the size, if the range should be streamed
// from another member in this member's zone.
func (r *reader) readPiece(ctx context.Context, q *op) (result, error) {
	rep, near := r.copyFor(q)
	if near {
		return result{}, link.ErrTooLarge
	}
	if rep != nil {
		res, err := r.readCopy(ctx, q, rep)
		if err == nil {
			r.counts.copied.Add(1)
		}
		if err == nil || ctx.Err() != nil || !errors.Is(err, ErrStaleView) {
			return res, err
		}
	}
	res, err := r.shardClient.requestOwner(ctx, q)
	switch {
	case err != nil:
	case res.owner == r.cfg.Member:
		r.counts.owned.Add(1)
	default:
		r.counts.remote.Add(1)
	}
	return res, err
}

// copyFor decides whether a potentially large range should be read from a replica other than the
// owner. It returns the local replica if that can be used. Otherwise it sets near if another member
// in this zone can serve the range. If it does neither, the owner serves the range.
func (r *reader) copyFor(q *op) (own Replica, near bool) {
	if q.rng.CountOnly || len(q.rng.RangeEnd) == 0 || (q.rng.Limit > 0 && q.rng.Limit <= copyThreshold) {
		return nil, false
	}
	d := r.shardClient.routes.lookup(q.span.Start)
	if d == nil {
		return nil, false
	}
	owner, rep, here := r.shardClient.owner(d.Shard)
	switch {
	case owner.member == r.cfg.Member || owner.member == 0:
		return nil, false
	case here && !r.cfg.Quarantined(d.Shard):
		return rep, false
	case q.span.IsKey() || q.rng.SortTarget != pb.RangeRequest_KEY || eval.HasRevisionFilters(q.rng):
		// Let the owner serve this range. The owner sorts and filters the keys before it responds.
		// Streaming from a replica in this member's zone would transfer all keys, which is far more
		// data.
		return nil, false
	}
	return nil, r.near.instead(d, owner.member) != 0
}

// readCopy serves a range from the local replica, although the owner is remote. It asks the owner
// for the revision and the raft index that the read must reflect, and waits until the replica has
// applied that index. It returns ErrStaleView if the replica cannot serve the read.
func (r *reader) readCopy(ctx context.Context, q *op, rep Replica) (result, error) {
	confirm := *q
	confirm.confirm = true
	res, err := r.shardClient.requestOwner(ctx, &confirm)
	if err != nil {
		return result{}, err
	}
	res.Body.Free()
	at := q.readRev
	switch {
	case at > 0:
	case q.rng.Revision > 0:
		at = q.rng.Revision
	default:
		at = res.Revision
	}
	wait, cancel := context.WithTimeout(ctx, copyWait)
	defer cancel()
	view, err := rep.View(wait, res.Generation, res.Applied, at)
	if err != nil {
		return result{}, errors.Join(ErrStaleView, err)
	}
	defer view.Close()
	if !view.Span().ContainsSpan(q.span) {
		return result{}, ErrStaleView
	}
	sink := q.newSink()
	m, err := eval.RangeTo(ctx, view, q.rng, at, sink)
	if err != nil {
		return result{}, r.copies.unreadable(rep.Status().GetShard(), err)
	}
	m.Header = &pb.ResponseHeader{Revision: res.Revision}
	res.Result = link.Result{Msg: m, Revision: res.Revision}
	res.finishEncoding(sink)
	return res, nil
}
