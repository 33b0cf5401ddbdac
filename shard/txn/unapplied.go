package txn

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/eval"
)

// StagedWrites are a commit group's writes to this shard.
//
// A group releases its latches when its commit is queued, one Raft round before it is applied. So
// competing writes commit in consecutive entries. During that round, Table.unapplied points to
// the writes, and a request that has waited for latches must do one of two things:
//
//   - Read through a [Reader], which shows the writes on top of the store.
//   - Wait until they are applied (AfterApplied, AwaitApplied).
//
// The pointer is set before the latches are released, and cleared after the store and the key cache
// have the writes.
type StagedWrites struct {
	txns []command.Txn
	// bulk is set if there is a bulk delete. The group then keeps its latches, and keys is empty.
	bulk bool
	keys eval.OverlayWrites
	// applied is closed when the decision is applied.
	applied chan struct{}
}

func newStagedWrites(txns []command.Txn, bulk bool) *StagedWrites {
	w := &StagedWrites{txns: txns, bulk: bulk, applied: make(chan struct{})}
	for i := 0; i < len(txns) && !bulk; i++ {
		w.keys.Add(txns[i].Revision, txns[i].Effects)
	}
	return w
}

// Keys returns the newest state of the keys that the group changes.
func (w *StagedWrites) Keys() *eval.OverlayWrites { return &w.keys }

// Unapplied returns the committed writes that are not in the store yet, or nil.
func (x *Table) Unapplied() *StagedWrites { return x.unapplied.Load() }

// UnappliedIn returns the committed writes that are not in the store yet, if they change a key of
// spans.
func (x *Table) UnappliedIn(spans ...keyspace.Span) *StagedWrites {
	if w := x.unapplied.Load(); w != nil && slices.ContainsFunc(spans, w.keys.Overlaps) {
		return w
	}
	return nil
}

// AwaitApplied waits until w is in the store. w may be nil.
func (x *Table) AwaitApplied(ctx context.Context, w *StagedWrites) error {
	if w == nil {
		return nil
	}
	x.env.Pipeline.Hurry()
	select {
	case <-w.applied:
		return nil
	case <-x.env.Ctx.Done():
		return x.env.NotOwner()
	case <-ctx.Done():
		return ctx.Err()
	}
}

// AfterApplied runs task on a worker once the store has all committed writes to spans, or the
// ownership has ended. The task must check for the latter.
func (x *Table) AfterApplied(spans []keyspace.Span, task func()) {
	w := x.UnappliedIn(spans...)
	if w == nil {
		x.env.Go(task)
		return
	}
	go func() {
		_ = x.AwaitApplied(x.env.Ctx, w)
		x.env.Go(task)
	}()
}

// DecodeStaged decodes the writes that a parallel commit has logged in one shard. It returns no
// writes if s is nil.
func DecodeStaged(s *kvdpb.StagedWrites) ([]command.Txn, error) {
	if len(s.GetBatch()) == 0 {
		return nil, nil
	}
	var b command.Batch
	if err := b.Decode(s.Batch); err != nil {
		return nil, fmt.Errorf("decode staged writes: %w", err)
	}
	return b.Txns, nil
}
