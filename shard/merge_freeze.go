package shard

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

const (
	// freezeTimeout limits how long [Replica.Freeze] blocks the shard's requests before it gives
	// up. It covers the wait for the latch on the whole shard, and for cross-shard transactions to
	// finish.
	freezeTimeout = 300 * time.Millisecond
	// quietTimeout limits how long [Replica.Freeze] waits for pending writes and lease checkpoints
	// after the owner has stopped serving.
	quietTimeout = time.Second
	settlePace   = 2 * time.Millisecond
)

// ErrFreezeAborted wraps the reason why [Replica.Freeze] gave up before it proposed the Freeze
// command. The shard remains available. If the owner had already stopped serving, the shard is
// served again in the next ownership epoch.
var ErrFreezeAborted = errors.New("freeze was given up before it was proposed")

// Freeze stops the shard from serving, so that it can be merged into its left neighbor. It must be
// called on the owner. right is the shard's descriptor from when the merge was decided.
//
//  1. The leases are checkpointed while the shard is still served, because that is slow if there
//     are many.
//  2. The whole span is latched for writing, which waits for current requests. Cross-shard
//     transactions whose outcome this shard decides are finished.
//  3. The owner stops serving for the rest of its epoch, whatever the outcome of the freeze.
//  4. The pending writes are finished. A lease is checkpointed again if its record overstates its
//     remaining time by more than [leaseSlack] allows.
//  5. Freeze is proposed, with retries. It applies at most once per epoch.
//
// After an error that does not wrap ErrFreezeAborted, the freeze may have applied or may still
// apply. The next owner then either finds the shard frozen, or serves all of it.
func (r *Replica) Freeze(ctx context.Context, attempt, left uint64, right *kvdpb.Descriptor) error {
	t := r.tenure.Load()
	abort := func(err error) error {
		return fmt.Errorf("shard %d: %w: %w", r.cfg.Shard, ErrFreezeAborted, err)
	}
	if t == nil || !t.Serves() {
		return abort(r.notOwner())
	}
	if t.frozen.Load() {
		return abort(&RejectedError{Rejection: shardstate.MergePending})
	}
	c := &kvdpb.ShardFreeze{Epoch: t.epoch, Attempt: attempt, Left: left, Start: right.GetStart(), End: right.GetEnd()}
	if _, err := t.lessor.Note(ctx, 0); err != nil {
		return abort(err)
	}
	patient, cancel := context.WithTimeout(ctx, r.cfg.waits.freeze)
	defer cancel()
	t.rangeWrites.Add(1)
	defer t.rangeWrites.Add(-1)
	guard, err := t.latchSpan(patient, t.served.Load().Clone())
	if err != nil {
		return abort(err)
	}
	err = t.parts.Settled(patient)
	if err == nil {
		err = t.stopServing(c)
	}
	// Let waiting and new requests proceed. They find that the shard is frozen or, after an error,
	// that it is served as before.
	t.latches.Release(guard)
	if err != nil {
		return abort(err)
	}
	if err := t.quiet(ctx, attempt); err != nil {
		t.End()
		return abort(err)
	}
	return t.proposeFrozen(ctx, "freeze", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Freeze{Freeze: c}},
		func() bool { return r.Merge().Frozen == attempt })
}

// stopServing makes the owner stop serving all keys, in preparation for a merge. It fails if the
// Freeze command c would be rejected in the shard's current state.
func (t *tenure) stopServing(c *kvdpb.ShardFreeze) error {
	t.freezing.Lock()
	defer t.freezing.Unlock()
	v := t.view()
	s := v.State()
	switch rejection := s.CheckFreeze(c); {
	case rejection != shardstate.Accepted:
		return &RejectedError{Rejection: rejection}
	case !t.served.Load().Equal(v.Span):
		return &RejectedError{Rejection: shardstate.SplitPending}
	case !t.Serves():
		return t.NotOwner()
	}
	t.frozen.Store(true)
	t.narrow(nothingOf(v.Span))
	return nil
}

// nothingOf returns the empty span at the start of span.
func nothingOf(span keyspace.Span) keyspace.Span {
	return keyspace.Span{Start: span.Start, End: span.Start}
}

// quiet waits until all writes and lease changes that the owner accepted before it stopped serving
// are in the log.
func (t *tenure) quiet(ctx context.Context, attempt uint64) error {
	ctx, cancel := context.WithTimeout(ctx, t.cfg.waits.quiet)
	defer cancel()
	tooMuch, err := t.lessor.Drain(ctx, t.r.slack.left(attempt))
	t.r.slack.spend(attempt, tooMuch)
	if err != nil {
		return err
	}
	for !t.pipeline.Backlog().Empty() {
		if t.Over() {
			return t.NotOwner()
		}
		if ctx.Err() != nil {
			return fmt.Errorf("finish what is in the pipeline: %w", ctx.Err())
		}
		t.pipeline.Kick()
		timeutil.Sleep(ctx, settlePace)
	}
	return nil
}

// Surrender makes a shard that is frozen for a merge give up its keys irrevocably. It must be
// called on the owner, after the left neighbor has a complete (sealed) copy of the data.
func (r *Replica) Surrender(ctx context.Context, attempt uint64) error {
	_, epoch := r.Owner()
	return r.proposeMerge(ctx, "surrender", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Surrender{
		Surrender: &kvdpb.ShardSurrender{Epoch: epoch, Attempt: attempt}}}, func(m shardstate.MergeState) bool {
		return m.Frozen == attempt && m.Surrendered
	})
}

// Unfreeze aborts an attempt to merge this shard into its left neighbor. It must be called on the
// owner, and is idempotent. If the shard has already given up its keys, Unfreeze fails with a
// *RejectedError whose reason is Surrendered.
func (r *Replica) Unfreeze(ctx context.Context, attempt uint64) error {
	return r.proposeMerge(ctx, "unfreeze", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Unfreeze{
		Unfreeze: &kvdpb.ShardUnfreeze{Attempt: attempt}}}, func(m shardstate.MergeState) bool { return m.Over >= attempt })
}

// leaseSlack limits how much one merge attempt may extend the client leases of the merged shard, in
// addition to the time during which the shard is not served.
//
// The remaining time of each lease is checkpointed before the owner stops serving for a Freeze, and
// the next owner counts down from that checkpoint. So each lease gains the time between the
// checkpoint and the stop, but the stop need not wait for a second checkpoint. This is safe,
// because no lease expires early. The gain must not accumulate when one merge attempt calls Freeze
// several times:
//   - A Freeze that fails before the stop adds nothing, because the owner keeps counting in memory.
//   - A Freeze that fails after the stop reduces the slack that is left for the next Freeze.
//   - Once the slack is used up, all leases are checkpointed again after the stop.
//
// So one owner extends a lease by less than leaseSlack during one attempt. If the owner fails, the
// count is lost and leases are extended as after any failover.
const leaseSlack = 3 * time.Second

// slackBudget tracks how much longer a merge attempt may still extend client leases, out of
// [leaseSlack].
type slackBudget struct {
	mu      sync.Mutex
	attempt uint64
	spent   time.Duration
}

// left returns how much of [leaseSlack] the given merge attempt has not used yet. A merge extends
// client leases, because the next owner counts their remaining time from a checkpoint that is
// slightly out of date.
func (b *slackBudget) left(attempt uint64) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.attempt != attempt {
		return leaseSlack
	}
	return max(leaseSlack-b.spent, 0)
}

// spend records that the given merge attempt has extended a client lease by the duration tooMuch.
// That is the difference between the lease's checkpointed remaining time and its real remaining
// time when the owner stopped serving.
func (b *slackBudget) spend(attempt uint64, tooMuch time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.attempt != attempt {
		b.attempt, b.spent = attempt, 0
	}
	b.spent += max(tooMuch, 0)
}
