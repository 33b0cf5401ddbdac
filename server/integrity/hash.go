package integrity

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var errNoReplica = errors.New("this member has no replica of the shard")

// snapshot is the part of *shard.Copy that a check reads.
type snapshot interface {
	Generation() uint64
	Applied() uint64
	Revision() int64
	CompactRevision() int64
	Span() keyspace.Span
	HashPart(ctx context.Context, span keyspace.Span, from, rev, maxBytes int64) (sum uint32, end []byte, err error)
	Leases() (state, sum uint64, err error)
	Close()
}

// openReplica takes a snapshot of the local replica, at the requested generation and Raft index.
func (c *Checker) openReplica(ctx context.Context, call *kvdpb.HashCall) (snapshot, error) {
	r, ok := c.cfg.Replicas.Replica(call.Shard)
	if !ok {
		return nil, errNoReplica
	}
	return r.Copy(ctx, call.Generation, call.Applied, 0)
}

// hashOf hashes the requested keys. If it stops early after maxBytes, rest is the next key.
func hashOf(ctx context.Context, view snapshot, call *kvdpb.HashCall, maxBytes int64) (_ *kvdpb.HashAnswer, rest []byte, err error) {
	answer := &kvdpb.HashAnswer{CompactRevision: max(call.CompactRevision, view.CompactRevision()), Partial: len(call.End) > 0}
	span, rev := view.Span(), call.Revision
	if answer.Partial {
		span = span.Intersect(keyspace.Span{Start: call.Start, End: call.End})
	}
	if rev < view.CompactRevision() && rev == view.Revision() {
		rev = 0 // The last revision of an idle shard is compacted, but it is still the newest state.
	}
	if answer.Hash, rest, err = view.HashPart(ctx, span, answer.CompactRevision, rev, maxBytes); err != nil {
		return nil, nil, fmt.Errorf("hash replica: %w", err)
	}
	if bytes.Equal(rest, span.End) {
		rest = nil
	}
	if bytes.Equal(span.Start, view.Span().Start) {
		answer.LeaseState, answer.LeaseHash, err = view.Leases()
	}
	return answer, rest, err
}
