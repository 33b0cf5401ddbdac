package shard

import (
	"context"
	"errors"

	"github.com/kvd-io/kvd/internal/base/slowest"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// These methods implement pipeline.Tenure and lessor.Tenure, which document them.

func (t *tenure) Served() keyspace.Span                { return *t.served.Load() }
func (t *tenure) NotOwner() error                      { return t.r.notOwner() }
func (t *tenure) ReadError(cause error) error          { return t.r.readError(cause) }
func (t *tenure) Propose(cmd []byte) (Proposal, error) { return t.leaseLog.proposeBehind(cmd) }
func (t *tenure) Observe(s ownership.Stamp)            { t.readLease.observe(s) }
func (t *tenure) Resent()                              { t.counters.resent.Add(1) }

// The components of a [tenure], such as its read lease, reach the replica through these accessors.

func (t *tenure) store() *mvcc.Store                   { return t.r.store.Load() }
func (t *tenure) view() *shardstate.View               { return t.r.view.Load() }
func (t *tenure) appliedIndex() uint64                 { return t.r.applied.Load() }
func (t *tenure) appliedRevision() int64               { return t.r.fsm.published.Load() }
func (t *tenure) slowWrites() *slowest.List[SlowWrite] { return t.r.slow }

func (t *tenure) Ambiguous(cause error) error {
	if errors.As(cause, new(*AmbiguousError)) {
		return cause
	}
	return t.r.ambiguous(cause)
}

func (t *tenure) Confirmed(ctx context.Context) (grant ownership.Grant, err error) {
	done := make(chan struct{})
	t.Confirm(ctx, func(g ownership.Grant, failure error) {
		grant, err = g, failure
		close(done)
	})
	<-done
	return grant, err
}

func (t *tenure) Exclude(ctx context.Context, span keyspace.Span) (release func(), err error) {
	guard, err := t.latchSpan(ctx, span)
	return func() { t.latches.Release(guard) }, err
}
