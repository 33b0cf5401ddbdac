package shard

import (
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/request/reqctx"
	"github.com/kvd-io/kvd/internal/store/overlay"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/command"
)

// stagedWrites are a commit group's writes to this shard.
//
// A group releases its latches when its commit is queued, one Raft round before it is applied. So
// competing writes commit in consecutive entries. During that round, txnParts.unapplied points to
// the writes, and whoever has waited for latches must do one of two things:
//
//   - Read through a [latchedReader], which shows the writes on top of the store.
//   - Wait until they are applied (afterApplied, awaitApplied).
//
// The pointer is set before the latches are released, and cleared after the store and the key cache
// have the writes.
type stagedWrites struct {
	txns []command.Txn
	// bulk is set if there is a bulk delete. The group then keeps its latches, and keys is empty.
	bulk bool
	keys overlay.Writes
	// applied is closed when the decision is applied.
	applied chan struct{}
}

func newStagedWrites(txns []command.Txn, bulk bool) *stagedWrites {
	w := &stagedWrites{txns: txns, bulk: bulk, applied: make(chan struct{})}
	for i := 0; i < len(txns) && !bulk; i++ {
		w.keys.Add(txns[i].Revision, txns[i].Effects)
	}
	return w
}

// unappliedIn returns the committed writes that are not in the store yet, if they change a key of
// spans.
func (t *tenure) unappliedIn(spans ...keyspace.Span) *stagedWrites {
	if w := t.parts.unapplied.Load(); w != nil && slices.ContainsFunc(spans, w.keys.Overlaps) {
		return w
	}
	return nil
}

// awaitApplied waits until w is in the store. w may be nil.
func (t *tenure) awaitApplied(ctx context.Context, w *stagedWrites) error {
	if w == nil {
		return nil
	}
	t.pipeline.Hurry()
	select {
	case <-w.applied:
		return nil
	case <-t.ctx.Done():
		return t.NotOwner()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// afterApplied runs task on a worker once the store has all committed writes to spans, or the
// ownership has ended. The task must check for the latter.
func (t *tenure) afterApplied(spans []keyspace.Span, task func()) {
	w := t.unappliedIn(spans...)
	if w == nil {
		t.cfg.Workers.Go(task)
		return
	}
	go func() {
		_ = t.awaitApplied(t.ctx, w)
		t.cfg.Workers.Go(task)
	}()
}

// acknowledgedTimeout limits how long a serializable read waits until the outcome of a cross-shard
// transaction is applied. The limit is needed because a serializable read must also succeed without
// quorum.
const acknowledgedTimeout = 500 * time.Millisecond

// awaitAcknowledged lets a serializable read on the owner's member see the parallel commits that
// were acknowledged before the read, as it would see an acknowledged put.
func (r *Replica) awaitAcknowledged(ctx context.Context) {
	t := r.tenure.Load()
	if t == nil || t.parts.unapplied.Load() == nil {
		return
	}
	start, end, ok := reqctx.ReadScope(ctx)
	if w := t.unappliedIn(keyspace.Span{Start: start, End: end}); ok && w != nil {
		ctx, cancel := context.WithTimeout(ctx, t.cfg.scaled(acknowledgedTimeout))
		defer cancel()
		// After an error, the read is merely stale.
		_ = t.awaitApplied(ctx, w)
	}
}
