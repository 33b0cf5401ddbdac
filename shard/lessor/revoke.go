package lessor

import (
	"context"
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// isForOtherLease reports whether a call is meant for a different lease that had the same ID as
// record. The nonce distinguishes such leases.
func isForOtherLease(call *kvdpb.LeaseCall, record *kvdpb.LeaseRecord) bool {
	return record != nil && call.Nonce != nil && call.GetNonce() != record.Nonce
}

// mark returns a copy of record that is marked as being revoked. revoker identifies the revoking
// client, and is nil for an expiry. mark returns nil for a lease that never had keys, so that its
// record is deleted immediately.
func (s *Lessor) mark(record *kvdpb.LeaseRecord, revoker []byte) *kvdpb.LeaseRecord {
	switch {
	case record == nil || len(record.Spans) == 0:
		return nil
	case record.Revoking:
		return record
	case s.isUnused(record):
		return nil
	}
	next := cloneRecord(record)
	next.Revoking, next.Revoker = true, revoker
	return next
}

func (s *Lessor) isUnused(record *kvdpb.LeaseRecord) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	l := s.mu.leases[record.Id]
	return l != nil && l.unused && l.record.Nonce == record.Nonce
}

// expiry returns the change that ends an expired lease.
func (s *Lessor) expiry(l *lease) *leaseChange {
	ended := false
	return &leaseChange{
		id: l.id,
		change: func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
			s.mu.Lock()
			// A client may have revoked the lease meanwhile, and granted its ID again.
			ended = !s.isLiveLocked(l, record)
			s.mu.Unlock()
			if ended {
				return record, nil
			}
			return s.mark(record, nil), nil
		},
		done: func(err error) {
			switch {
			case err != nil:
				s.resume(l)
			case !ended:
				s.handOver(l)
				s.env.Endings.Expired()
			}
		},
	}
}

// handOver passes a lease that is marked as being revoked to Env.Endings, which deletes its keys.
// It does nothing if the lease's record has already been removed.
func (s *Lessor) handOver(l *lease) {
	if s.find(l.id) == l {
		s.env.Endings.Revoke(l.id)
	}
}

// revocation is a client's request to end a lease.
type revocation struct {
	s      *Lessor
	l      *lease
	call   *kvdpb.LeaseCall
	change leaseChange
	// The field late is true if the lease was already being revoked when this request was
	// evaluated. The field local is true if this shard's owner deletes the lease's keys itself, in
	// endLocally.
	late, local bool
	// err is the result of the record change that starts the revocation. It is set before the
	// channel done is closed.
	err  error
	done chan struct{}
}

// revoke ends a lease and returns the revision at which its keys were deleted, or 0 if it had none.
func (s *Lessor) revoke(ctx context.Context, id int64, call *kvdpb.LeaseCall) (deleted int64, err error) {
	s.mu.Lock()
	l := s.mu.leases[id]
	if l == nil || isForOtherLease(call, l.record) {
		s.mu.Unlock()
		return 0, rpctypes.ErrGRPCLeaseNotFound
	}
	emptied := l.emptiedLocked()
	s.mu.Unlock()
	r := &revocation{s: s, l: l, call: call, done: make(chan struct{})}
	r.change = leaseChange{id: id, change: r.decide, done: r.finish}
	s.submit(&r.change)
	select {
	case <-r.done:
	case <-ctx.Done():
		return 0, s.env.Ambiguous(ctx.Err())
	}
	if r.err != nil {
		return 0, r.err
	}
	select {
	case <-emptied:
	case <-l.gone:
	case <-s.env.Ctx.Done():
		return 0, s.env.Ambiguous(s.env.NotOwner())
	case <-ctx.Done():
		return 0, s.env.Ambiguous(ctx.Err())
	}
	if r.late && !call.Repeated {
		return 0, rpctypes.ErrGRPCLeaseNotFound
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return l.deleted, nil
}

func (l *lease) emptiedLocked() chan struct{} {
	if l.emptied == nil {
		l.emptied = make(chan struct{})
	}
	return l.emptied
}

func (r *revocation) decide(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
	s := r.s
	s.mu.Lock()
	same := record != nil && s.mu.leases[r.l.id] == r.l && record.Nonce == r.l.record.Nonce
	s.mu.Unlock()
	if !same {
		return nil, rpctypes.ErrGRPCLeaseNotFound
	}
	r.late = record.Revoking
	next := s.mark(record, r.call.GetRevoker())
	elsewhere := func(o *kvdpb.LeaseSpan) bool { return !s.env.Served().ContainsSpan(spanOf(o)) }
	if next != nil && !r.late && !slices.ContainsFunc(next.Spans, elsewhere) {
		r.change.onLead = func() {
			s.mu.Lock()
			r.local, r.l.markLeads, r.l.ending = true, true, true
			s.mu.Unlock()
			s.background.Go(func() { r.endLocally(next) })
		}
	}
	return next, nil
}

func (r *revocation) finish(err error) {
	if err == nil && !r.local {
		r.s.handOver(r.l)
	}
	r.err = err
	close(r.done)
}

// endLocally deletes a revoked lease's keys, and then removes its record. It does not first wait
// for the Raft command that marks the lease as being revoked. That is safe, because the deletion is
// in the same Raft log and applies only if that command has applied before it.
func (r *revocation) endLocally(record *kvdpb.LeaseRecord) {
	s := r.s
	// A timeout would only replace a slow deletion with a more expensive one.
	deleted, err := s.env.Records.DeleteKeys(s.env.Ctx, record, func() bool { return s.find(record.Id) == r.l })
	<-r.done
	if r.err != nil {
		// This replica is losing its ownership of the shard. If the lease was marked as being
		// revoked, the next owner completes the revocation.
		return
	}
	if err == nil {
		_, err = s.drop(s.env.Ctx, record.Id, &kvdpb.LeaseCall{Deleted: deleted, Nonce: &record.Nonce})
	}
	if err != nil && s.env.Ctx.Err() == nil {
		s.handOver(r.l)
	}
}

// drop removes the record of a lease that is being revoked and whose keys are deleted. Waiting
// revoke calls return as soon as the removal is queued. They need not wait longer, because clients
// cannot tell the remaining record from a removed one.
func (s *Lessor) drop(ctx context.Context, id int64, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	s.mu.Lock()
	l := s.mu.leases[id]
	meant := l != nil && l.record.Revoking && !isForOtherLease(call, l.record)
	if meant && call.Deleted != 0 {
		l.deleted = call.Deleted
	}
	s.mu.Unlock()
	done := make(chan error, 1)
	queued := s.submit(&leaseChange{
		id: id,
		change: func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) {
			if isForOtherLease(call, record) {
				return nil, rpctypes.ErrGRPCLeaseNotFound
			}
			if record != nil && !record.Revoking {
				return nil, status.Error(codes.FailedPrecondition, "kvd: the lease is not being revoked")
			}
			return nil, nil
		},
		done: func(err error) { done <- err },
	})
	if queued && meant {
		s.mu.Lock()
		select {
		case <-l.emptiedLocked():
		default:
			close(l.emptied)
		}
		s.mu.Unlock()
	}
	return nil, s.await(ctx, done)
}

// awaitLeadingMarks waits until the record of every lease whose keys may already be deleted shows
// the revocation. The wait is needed because a local revocation deletes the keys while the Raft
// command that marks the record is still in flight (see lease.markLeads).
func (s *Lessor) awaitLeadingMarks(ctx context.Context) error {
	var ids []int64
	s.mu.Lock()
	for id := range s.mu.busy {
		if l := s.mu.leases[id]; l != nil && l.markLeads && !l.record.Revoking {
			ids = append(ids, id)
		}
	}
	s.mu.Unlock()
	slices.Sort(ids)
	keep := func(record *kvdpb.LeaseRecord) (*kvdpb.LeaseRecord, error) { return record, nil }
	for _, id := range ids {
		if err := s.submitAndWait(ctx, &leaseChange{id: id, change: keep}); err != nil {
			return err
		}
	}
	return nil
}
