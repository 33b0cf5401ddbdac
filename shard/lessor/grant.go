package lessor

import (
	"context"
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxLeaseSpans is the maximum number of key spans registered for one lease.
	maxLeaseSpans = 1 << 14
	// maxGrantedSpanBytes limits the size of the shard's start and end keys that a grant copies
	// into every new lease record. If the keys are longer, the grant registers no span.
	maxGrantedSpanBytes = 256
)

// errStillEnding means that a grant's ID still belongs to an earlier lease, which is being revoked.
var errStillEnding = errors.New("the previous lease with this ID has not been dropped yet")

// runGrant creates a lease. If the call carries an auth version, runGrant may leave the response's
// revision unset. The caller then fills in the revision that it got from the sequencer when it
// checked the auth version.
func (s *Lessor) runGrant(ctx context.Context, g *kvdpb.LeaseGrant, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	if err := s.serves(ctx, g.GetId()); err != nil {
		return nil, err
	}
	created, failure := s.grant(ctx, g, call.Repeated)
	for errors.Is(failure, errStillEnding) {
		if failure = s.awaitDrop(ctx, g.Id); failure == nil {
			created, failure = s.grant(ctx, g, call.Repeated)
		}
	}
	if created && call.Auth != nil {
		// No further confirmation is needed. The Raft log has accepted the command, which proves
		// that this replica owns the shard.
		return &kvdpb.LeaseAnswer{}, nil
	}
	answer, err := s.confirmResult(ctx, g.Id, nil, failure)
	if err != nil && failure == nil {
		err = s.env.Ambiguous(err)
	}
	return answer, err
}

// grant creates a lease record, unless an earlier attempt of the same grant has already created it.
// repeated is true if there may have been such an attempt.
func (s *Lessor) grant(ctx context.Context, g *kvdpb.LeaseGrant, repeated bool) (created bool, err error) {
	var fresh *kvdpb.LeaseRecord
	err = s.submitAndWait(ctx, &leaseChange{
		id: g.Id,
		change: func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
			switch {
			case record != nil && record.Nonce == g.Nonce && record.Ttl == g.Ttl && !record.Revoking && (repeated || g.ClientId):
				// The nonce matches, so an earlier attempt of this grant created the record. For an
				// ID that kvd generated, a match counts only if this call is a retry. The nonce of
				// such a lease equals its ID, so it would also match a different grant that
				// happened to generate the same ID.
				return record, nil
			case repeated && g.ClientId:
				// This is a retry with a client-chosen ID, and no matching lease exists. The
				// outcome is unknown: the earlier attempt may have granted a lease that has ended
				// since.
				return nil, rpctypes.ErrGRPCTimeoutDueToConnectionLost
			case record == nil:
				if err := s.admit(); err != nil {
					return nil, err
				}
				fresh = &kvdpb.LeaseRecord{Id: g.Id, Ttl: g.Ttl, Nonce: g.Nonce, Spans: s.grantedSpans()}
				return fresh, nil
			case record.Revoking && g.ClientId:
				return nil, errStillEnding
			}
			return nil, rpctypes.ErrGRPCLeaseExist
		},
		applied: func(l *lease) {
			if l != nil && l.record == fresh {
				l.unused = true
			}
		},
	})
	return err == nil && fresh != nil, err
}

// grantedSpans returns the key ranges to register in a new lease's record. A put in those ranges
// can attach its key to the lease without a separate registration. The result covers only this
// shard's user keys, because a revocation must visit every registered range. A range of another
// shard would block the revocation while that shard is unavailable.
func (s *Lessor) grantedSpans() []*kvdpb.LeaseSpan {
	span := s.env.Served().Intersect(keyspace.Users())
	if span.Empty() || len(span.Start)+len(span.End) > maxGrantedSpanBytes {
		return nil
	}
	return []*kvdpb.LeaseSpan{{Start: span.Start, End: span.End}}
}

// awaitDrop waits until the record of lease id is removed, if that lease is being revoked. The
// record can outlive the client's revoke call.
func (s *Lessor) awaitDrop(ctx context.Context, id int64) error {
	s.mu.Lock()
	l := s.mu.leases[id]
	marked := l != nil && l.marked()
	s.mu.Unlock()
	if !marked {
		return nil
	}
	select {
	case <-l.gone:
		return nil
	case <-s.env.Ctx.Done():
		return s.env.NotOwner()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// register adds a key range to a lease's record, so that keys in that range may be attached to the
// lease. It fails if the lease is being revoked. The only thing that it may wait for is the shard's
// Raft log.
func (s *Lessor) register(ctx context.Context, c *kvdpb.LeaseRegister) (*kvdpb.LeaseAnswer, error) {
	span := keyspace.Span{Start: c.GetSpan().GetStart(), End: c.GetSpan().GetEnd()}
	if span.Empty() || !keyspace.Users().ContainsSpan(span) {
		return nil, status.Error(codes.InvalidArgument, "kvd: registration of no span of user keys")
	}
	l := s.find(c.Id)
	switch {
	case l == nil:
		return nil, rpctypes.ErrGRPCLeaseNotFound
	case s.registerInMemory(l, span):
		return nil, nil
	}
	return nil, s.submitAndWait(ctx, &leaseChange{
		id: c.Id,
		change: func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
			if record == nil || record.Revoking {
				return nil, rpctypes.ErrGRPCLeaseNotFound
			}
			first := s.use(c.Id)
			switch {
			case covered(record.Spans, span):
				return record, nil
			case len(record.Spans) >= maxLeaseSpans:
				return nil, rpctypes.ErrGRPCRequestTooManyRequests
			}
			next := cloneRecord(record)
			// Remove the spans that the new span contains. On the lease's first registration, also
			// remove the default span that was registered when the lease was granted. No key has
			// been attached there, so a revocation need not visit it.
			next.Spans = slices.DeleteFunc(next.Spans, func(o *kvdpb.LeaseSpan) bool { return first || span.ContainsSpan(spanOf(o)) })
			next.Spans = append(next.Spans, &kvdpb.LeaseSpan{Start: span.Start, End: span.End})
			return next, nil
		},
		// Clear the unused flag again after the batch is applied, because the lease's grant, which
		// sets the flag, may be in the same batch.
		applied: func(l *lease) {
			if l != nil {
				l.unused = false
			}
		},
	})
}

// registerInMemory accepts the registration of a span without a Raft command, if the lease's
// applied record already covers the span. It returns false if the lease is being revoked, or if a
// change in flight might revoke the lease, delete it or remove the span.
func (s *Lessor) registerInMemory(l *lease, span keyspace.Span) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.leases[l.id] != l || s.mu.busy[l.id] || l.marked() || !covered(l.record.Spans, span) {
		return false
	}
	l.unused = false
	return true
}

// use clears a lease's unused flag, because keys may be attached to the lease from now on. It
// reports whether the flag was set.
func (s *Lessor) use(id int64) (first bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.mu.leases[id]; l != nil {
		first, l.unused = l.unused, false
	}
	return first
}

func spanOf(s *kvdpb.LeaseSpan) keyspace.Span { return keyspace.Span{Start: s.Start, End: s.End} }

// covered reports whether one of spans contains span.
func covered(spans []*kvdpb.LeaseSpan, span keyspace.Span) bool {
	return slices.ContainsFunc(spans, func(o *kvdpb.LeaseSpan) bool { return spanOf(o).ContainsSpan(span) })
}
