package shard

import (
	"bytes"
	"context"
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/ownership"
)

// maxKeyPage and maxKeyPageBytes limit the number and total size of the keys in one response that
// lists the keys attached to a lease.
const (
	maxKeyPage      = 8192
	maxKeyPageBytes = 1 << 20
)

// Lease executes one operation on a client lease. It must be called on the owner. It returns the
// same errors as a [Request], and the caller may retry after any of them.
func (r *Replica) Lease(ctx context.Context, call *kvdpb.LeaseCall) (*kvdpb.LeaseAnswer, error) {
	t := r.tenure.Load()
	if t == nil || !t.Serves() {
		return nil, r.notOwner()
	}
	if call.VoteTerm != 0 {
		ctx = context.WithValue(ctx, leaseCallKey{t}, t.cfg.Sequencer.Voted(call.Voter, call.VoteTerm))
	}
	var current ownership.Grant
	if call.Auth != nil {
		var err error
		if current, err = t.checkAuth(ctx, call.GetAuth()); err != nil {
			return nil, err
		}
		// That response has also confirmed the rest of the call.
		ctx = context.WithValue(ctx, leaseCallKey{t}, current.Reading.SeqEpoch)
	}
	if step, ok := call.GetStep().(*kvdpb.LeaseCall_Attached); ok {
		return t.attached(ctx, step.Attached)
	}
	answer, err := t.lessor.Do(ctx, call)
	if err == nil && answer != nil && answer.Revision == 0 {
		answer.Revision = current.First
	}
	return answer, err
}

// leaseCallKey is the context key for the sequencer epoch in which a lease call was confirmed on
// arrival. It names the tenure, so that calls to other shards do not inherit the confirmation.
type leaseCallKey struct{ t *tenure }

func (t *tenure) leaseCallEpoch(ctx context.Context) uint64 {
	epoch, _ := ctx.Value(leaseCallKey{t}).(uint64)
	return epoch
}

// checkAuth returns ownership.ErrOldAuth if version differs from the sequencer's current auth
// version. It also returns the sequencer's response. If the read lease has expired, checkAuth
// renews it in the background, so that the rest of the call and the client's next request need not
// wait for the renewal.
func (t *tenure) checkAuth(ctx context.Context, version uint64) (g ownership.Grant, err error) {
	done := make(chan struct{})
	t.readings.get(ctx, t.leaseCallEpoch(ctx), func(grant ownership.Grant, failure error) {
		g, err = grant, failure
		close(done)
	})
	<-done
	if err != nil {
		return g, err
	}
	if version != g.Reading.AuthVersion && version != ownership.AuthExempt {
		return g, ownership.ErrOldAuth
	}
	if !t.readLease.covers(g.Reading) {
		t.readLease.renew()
	}
	return g, nil
}

// attached returns a page of the keys that are attached to a lease. If c.Fence is set, it first
// stops further puts from attaching keys to the lease (see [attachments]).
func (t *tenure) attached(ctx context.Context, c *kvdpb.LeaseAttached) (*kvdpb.LeaseAnswer, error) {
	span := keyspace.Span{Start: c.GetSpan().GetStart(), End: c.GetSpan().GetEnd()}
	if span.Empty() || !keyspace.Users().ContainsSpan(span) {
		return nil, status.Error(codes.InvalidArgument, "kvd: question about no span of user keys")
	}
	// Cover only the part of the span that this shard serves. The caller queries other shards for
	// the rest.
	if served := *t.served.Load(); served.Contains(span.Start) {
		span = span.Intersect(served)
	}
	spans := []keyspace.Span{span}
	if err := t.Serveable(spans); err != nil {
		return nil, err
	}
	answer := &kvdpb.LeaseAnswer{End: span.End}
	wait := func() error { return t.awaitWrites(ctx, spans, answer) }
	if c.Fence {
		wait = func() error { return t.fence(ctx, c.Id) }
	}
	if err := wait(); err != nil {
		return nil, err
	}
	sn := t.store().NewSnapshot()
	size := 0
	err := sn.Leased(c.Id, span, func(key []byte) bool {
		if len(answer.Keys) >= maxKeyPage || size >= maxKeyPageBytes {
			answer.More = true
			return false
		}
		answer.Keys = append(answer.Keys, bytes.Clone(key))
		size += len(key)
		return true
	})
	sn.Close()
	if err != nil {
		return nil, fmt.Errorf("keys of lease %x: %w", c.Id, t.ReadError(err))
	}
	return answer, t.lessor.Confirm(ctx, spans, answer)
}

// awaitWrites waits, like a linearizable read, until all writes to spans up to the current revision
// are applied. This is needed because a cross-shard transaction may be acknowledged to its client
// before it is applied.
func (t *tenure) awaitWrites(ctx context.Context, spans []keyspace.Span, answer *kvdpb.LeaseAnswer) error {
	if err := t.lessor.Confirm(ctx, spans, answer); err != nil {
		return err
	}
	guard, granted := &latch.Guard{}, make(waitChan, 1)
	switch t.latches.WaitWriters(guard, spans, granted) {
	case latch.Closed:
		return t.NotOwner()
	case latch.Queued:
		select {
		case ok := <-granted:
			if !ok {
				return t.NotOwner()
			}
		case <-ctx.Done():
			t.latches.Cancel(guard)
			return ctx.Err()
		}
	}
	return t.parts.AwaitApplied(ctx, t.parts.UnappliedIn(spans...))
}

// fence stops puts from attaching keys to a lease that is being revoked. It waits for the puts with
// this lease that are in progress, and then drops the lease's registration (see [attachments]).
func (t *tenure) fence(ctx context.Context, id int64) error {
	guard, err := t.latchSpan(ctx, keyspace.LeaseLatch(id))
	if err != nil {
		return err
	}
	t.attachments.forget(id)
	t.latches.Release(guard)
	return nil
}
