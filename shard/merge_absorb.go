package shard

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// AbsorbBegin starts a merge of the right neighbor into this shard. It must be called on the owner.
// right is the neighbor's descriptor from when the merge was decided.
func (r *Replica) AbsorbBegin(ctx context.Context, attempt, generation uint64, right *kvdpb.Descriptor) error {
	return r.proposeMerge(ctx, "begin to merge into", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbBegin{AbsorbBegin: &kvdpb.ShardAbsorbBegin{
		Attempt: attempt, Right: right.GetShard(), Start: right.GetStart(), End: right.GetEnd(), Generation: generation}}}, func(m shardstate.MergeState) bool {
		return m.Absorbing == attempt
	})
}

// Discard ends an attempt to merge the right neighbor into this shard, and drops the data copied so
// far. The caller must have seen that the neighbor applied Unfreeze.
func (r *Replica) Discard(ctx context.Context, attempt uint64) error {
	return r.proposeMerge(ctx, "give up the copy in", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbDiscard{
		AbsorbDiscard: &kvdpb.ShardAbsorbDiscard{Attempt: attempt}}}, func(m shardstate.MergeState) bool { return m.Over >= attempt })
}

// Absorb completes a merge: it makes the finished (sealed) copy of the right neighbor's data part
// of this shard, and returns once that is applied. It must be called on the owner, after the
// neighbor has given up its keys ([Replica.Surrender]).
//
// No replica can still serve the neighbor's keys, however long its read lease is. The owner that
// froze the neighbor had stopped serving, and later owners serve nothing. Only an owner that has
// waited for all earlier read leases to expire can surrender. So Absorb never waits for a read
// lease.
//
// The Absorb entry follows every write that has requested a revision. It is proposed while no
// transaction is undecided, and no write requests a revision until it is applied. No commit group
// can reserve the shard meanwhile, so the entry is not starved. Stored anchor commits whose outcome
// the neighbor would decide are aborted, because the neighbor no longer responds.
func (r *Replica) Absorb(ctx context.Context, attempt uint64) error {
	t := r.tenure.Load()
	fail := func(err error) error { return fmt.Errorf("absorb into shard %d: %w", r.cfg.Shard, err) }
	if t == nil || !t.Serves() {
		return fail(r.notOwner())
	}
	switch m := r.Merge(); {
	case m.Over >= attempt:
		return nil
	case m.Absorbing != attempt || !m.Sealed:
		return fail(&RejectedError{Rejection: shardstate.NoSuchMerge})
	}
	if a := r.view.Load().Absorbing; a.GetBegin().GetAttempt() == attempt {
		t.parts.NeighborSurrendered(absorbedSpan(a))
	}
	if t.served.Load().Overlaps(keyspace.Leases()) {
		// Checkpoint the client leases, so that they continue in the next epoch with their current
		// remaining time. The lessor cannot resume after Drain, so a failure ends this epoch.
		if _, err := t.lessor.Drain(ctx, 0); err != nil {
			t.End()
			return fail(err)
		}
	}
	if !t.pipeline.Absorb(attempt) {
		return fail(r.notOwner())
	}
	for {
		// When the Absorb entry applies, the replica first publishes the merge state and then ends
		// the ownership. So check the ownership first and the merge state second. Otherwise a
		// successful merge could be reported as a lost ownership.
		changed, over := r.changes(), t.Over()
		switch {
		case r.Merge().Over >= attempt:
			return nil
		case over:
			return fail(r.notOwner())
		}
		select {
		case <-changed:
		case <-ctx.Done():
			// End the ownership. The next owner finds out from the log whether the entry applied.
			t.End()
			return fail(ctx.Err())
		}
	}
}
