package shard

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// AbsorbBegin prepares the shard to absorb its right neighbor. It must be called on the owner, with
// the neighbor's descriptor from when the merge was decided.
func (r *Replica) AbsorbBegin(ctx context.Context, attempt, generation uint64, right *kvdpb.Descriptor) error {
	return r.proposeMerge(ctx, "begin to merge into", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbBegin{AbsorbBegin: &kvdpb.ShardAbsorbBegin{
		Attempt: attempt, Right: right.GetShard(), Start: right.GetStart(), End: right.GetEnd(), Generation: generation}}}, func(m shardstate.MergeState) bool {
		return m.Absorbing == attempt
	})
}

// Discard ends an attempt to absorb the right neighbor, and drops the copy. The caller has seen
// that Unfreeze applied there.
func (r *Replica) Discard(ctx context.Context, attempt uint64) error {
	return r.proposeMerge(ctx, "give up the copy in", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbDiscard{
		AbsorbDiscard: &kvdpb.ShardAbsorbDiscard{Attempt: attempt}}}, func(m shardstate.MergeState) bool { return m.Over >= attempt })
}

// Absorb makes the sealed copy of the right neighbor part of the shard, and returns once that is
// applied. It must be called on the owner, after the neighbor has surrendered.
//
// No replica can still serve the neighbor's keys, however long its read lease is. The owner that
// froze it had stopped serving, later owners serve nothing, and only an epoch that has waited out
// all earlier leases can surrender. The last argument is therefore ignored.
//
// Like a Prepare, the entry follows every write that has requested a revision. It is sent while no
// transaction is prepared and undecided, and no write requests a revision until it is applied.
// Meanwhile new cross-shard transactions wait before they take latches here, so that the entry is
// not starved. Transactions anchored in the neighbor, which no longer responds, are aborted.
func (r *Replica) Absorb(ctx context.Context, attempt uint64, _ bool) error {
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
		t.parts.neighbourSurrendered(absorbedSpan(a))
	}
	if t.served.Load().Overlaps(keyspace.Leases()) {
		// The leases continue in a new tenure with their current remaining time. This tenure cannot
		// resume after the drain.
		if _, err := t.lessor.Drain(ctx, 0); err != nil {
			t.End()
			return fail(err)
		}
	}
	if !t.pipeline.Absorb(attempt) {
		return fail(r.notOwner())
	}
	for {
		// Applying the entry publishes the merge state and then ends the tenure. Reading them in
		// the opposite order keeps a successful absorb from being reported as a lost ownership.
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
			// The next tenure finds out whether the entry applied.
			t.End()
			return fail(ctx.Err())
		}
	}
}
