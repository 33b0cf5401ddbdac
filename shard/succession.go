package shard

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/pipeline"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// A write that is in flight when its period of ownership ends has one of three outcomes, which a
// later entry of the log decides:
//
//   - The write applies after all, because the next leader had it in its log.
//   - This process claims the epoch that directly follows. The original command can no longer
//     apply, and no other replica can have served a read at or above its revisions. The write is
//     therefore proposed again in the new epoch with the same revisions.
//   - Any other ownership claim applies. The write fails, because another owner may have served
//     reads above its revisions that did not include it.
//
// A member with a slow or hung disk would learn the outcome late or never. So the member that made
// the next claim also announces how far the epoch's writes got ([Replica.Superseded]).

// claimed handles an applied ownership claim. It ends this process's previous period of ownership,
// if any, and starts a new period if this process made the claim. previous is the state before
// the claim, and index is the claim's raft index.
func (r *Replica) claimed(o, previous ownership.State, direct bool, index uint64) {
	old := r.tenure.Load()
	mine := o.IsOwner(r.cfg.Member, r.cfg.Replica, r.cfg.Incarnation)
	if old != nil {
		old.End()
	}
	if !mine {
		if old != nil {
			// Another process is the owner now, so fail the writes in flight. Their epoch has
			// ended, and they can never apply.
			old.failInFlight(r.notOwner())
		}
		return
	}
	r.counters.claims.Add(1)
	t := newTenure(r, o)
	if old != nil {
		// Take over the old epoch's writes in flight, except in two unsafe cases:
		//   - A cross-shard transaction is undecided. The writes may have been queued behind its
		//     commit decision, and that decision was lost with the old epoch.
		//   - A lease is being revoked. The writes could delete the lease's keys, although the
		//     entry that marks the lease as revoked was lost (see leaseRecords).
		if direct && old.epoch+1 == t.epoch && len(r.fsm.Txns.Prepared) == 0 && old.leaseLog.leaders.Load() == 0 {
			t.takeOver(old)
		} else {
			old.failInFlight(r.notOwner())
		}
	}
	r.tenure.Store(t)
	t.start()
	claim := &kvdpb.AnnouncedClaim{Shard: r.cfg.Shard, Epoch: o.Epoch}
	if o.MustWait && previous.Member != o.Member {
		claim.Failed, claim.Previous = previous.Member, &kvdpb.EndedEpoch{NextSeq: previous.NextSeq, Index: index}
	}
	r.cfg.OnClaim(claim)
}

// Superseded tells the replica that a claim has been committed. If this process owns an earlier
// epoch, it stops serving. If it owns the directly preceding one, it also responds to the writes in
// flight. Both would otherwise wait until it has applied that claim, which a member with a hung
// disk never does.
func (r *Replica) Superseded(claim *kvdpb.AnnouncedClaim) {
	t := r.tenure.Load()
	if t == nil || t.epoch >= claim.Epoch {
		return
	}
	t.End()
	// Only another member's claim has the field Previous, so no write is proposed again here.
	if ended := claim.Previous; ended != nil && t.epoch+1 == claim.Epoch {
		t.pipeline.Conclude(ended.NextSeq, ended.Index)
	}
}

// takeOver adopts the writes that were still in flight when old, the directly preceding period of
// ownership, ended. t must not have started yet.
func (t *tenure) takeOver(old *tenure) {
	n := 0
	for _, f := range old.pipeline.Take(t.NotOwner()) {
		if err := t.relaunch(f); err != nil {
			// This cannot happen: this process encoded the batch, and its latches did not conflict
			// before.
			t.log.DPanic("writes in flight could not be taken over", zap.Error(err))
			for _, w := range f.Writes {
				w.Sender.(sender).respond(t.Ambiguous(err))
			}
			continue
		}
		n += len(f.Writes)
	}
	if n > 0 {
		t.log.Info("writes in flight are proposed again in the next epoch",
			zap.Uint64("epoch", t.epoch), zap.Int("writes", n))
	}
}

func (t *tenure) relaunch(f pipeline.Flight) error {
	for _, w := range f.Writes {
		if err := w.Sender.(sender).moveTo(t); err != nil {
			return err
		}
	}
	return t.pipeline.Relaunch(f)
}

// inSnapshot completes the batches in flight that an installed raft snapshot already contains.
// These are this epoch's batches with sequence numbers below nextSeq.
func (t *tenure) inSnapshot(nextSeq, index uint64) {
	for {
		seq, ok := t.pipeline.OldestSeq()
		if !ok || seq >= nextSeq {
			return
		}
		t.entryApplied(t.epoch, seq, shardstate.Accepted, index)
	}
}

// failInFlight fails all writes and cross-shard transaction steps in flight with err.
func (t *tenure) failInFlight(err error) {
	for _, f := range t.pipeline.Take(err) {
		for _, w := range f.Writes {
			t.pipeline.Discharge(w.Size)
			w.Sender.(sender).respond(err)
		}
	}
}

// pollWaitOut polls the sequencer's clock until the read leases of earlier owners have expired. It
// returns false if this ownership or ctx ends first.
func (t *tenure) pollWaitOut(ctx context.Context, wait *ownership.WaitOut) bool {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	defer context.AfterFunc(t.ctx, stop)()
	var began ownership.Reading
	for !wait.Ready() && ctx.Err() == nil && !t.Over() {
		attempt, cancel := context.WithTimeout(ctx, t.cfg.scaled(probeTimeout))
		stamp, err := t.cfg.Sequencer.Probe(attempt)
		cancel()
		var notServing *ownership.ErrNotServing
		delay := probeRetry
		switch {
		case errors.As(err, &notServing):
			wait.NotYetServing(notServing.SeqEpoch)
		case err != nil:
		case wait.Observe(stamp):
			continue
		default:
			if began.SeqEpoch != stamp.SeqEpoch {
				began = stamp
				continue // the next probe ends the wait, unless the clock shows real time
			}
			delay = min(maxProbeDelay, max(probeRetry, began.Reading+t.claim.PriorLease()-stamp.Reading))
		}
		timeutil.Sleep(ctx, delay)
	}
	return wait.Ready() && !t.Over()
}

const (
	// transferRetry is the interval between leadership transfer requests, which may be lost.
	// handOverTimeout limits the whole hand-over.
	transferRetry   = 300 * time.Millisecond
	handOverTimeout = 2 * time.Second
	// txnGrace is how long a graceful ownership transfer waits for cross-shard transactions that
	// hold latches here but have not prepared. Restarting those transactions is cheaper than
	// stalling the shard for them.
	txnGrace = 100 * time.Millisecond
)

// Release transfers ownership of the shard gracefully, so that the next owner need not wait for the
// read lease to expire. It does nothing unless this replica serves. The owner stops admitting
// requests, finishes the admitted requests, stops reads, and only then proposes the Release
// command. Whatever the outcome, this process never serves again in this epoch.
//
// Raft leadership is then transferred to the replica with the ID to. If that times out, this
// replica claims the shard again and Release fails. If to is zero, Release returns once the command
// is applied, and any replica may claim the shard.
//
// A replica ignores a leadership transfer while it has unapplied committed entries, and the leader
// then rejects another transfer for an election timeout. So caughtUp, if not nil, is called first
// to wait until the target replica has applied a raft index. The transfer is attempted even if
// caughtUp returns false.
func (r *Replica) Release(ctx context.Context, to uint64, caughtUp func(ctx context.Context, index uint64) bool) error {
	t := r.tenure.Load()
	if t == nil || !t.Serves() {
		return nil
	}
	if _, err := t.lessor.Drain(ctx, 0); err != nil {
		// Continue anyway. The next owner counts the leases' remaining time from their earlier
		// checkpoints.
		r.log.Info("leases could not be checkpointed before the hand-over", zap.Error(err))
	}
	hurry := time.AfterFunc(r.cfg.scaled(txnGrace), t.parts.Dismiss)
	err := t.pipeline.Drain(ctx)
	hurry.Stop()
	if err != nil {
		// Some writes are still in flight. If this process claims the next epoch, it takes them
		// over.
		t.End()
		return fmt.Errorf("release shard %d: finish writes: %w", r.cfg.Shard, err)
	}
	r.driver.holdBack()
	t.End()
	err = r.proposer.propose(ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Release{
		Release: &kvdpb.Release{Epoch: t.epoch}}})
	if err == nil && to != 0 {
		if caughtUp != nil {
			index, _ := r.Applied()
			caughtUp(ctx, index)
		}
		err = r.driver.transfer(ctx, to)
	}
	if err != nil {
		r.driver.letGo()
		return fmt.Errorf("release shard %d: %w", r.cfg.Shard, err)
	}
	return nil
}

// Resign transfers raft leadership to the replica with the ID to, without a graceful
// [Replica.Release]. It is for an owner that cannot finish its writes soon. The shard fails over as
// if this replica had been lost: the next owner waits for the read lease to expire, and the
// revisions of writes that did not reach the log are skipped. If leadership does not move, this
// replica stays the owner.
func (r *Replica) Resign(ctx context.Context, to uint64) error { return r.driver.transfer(ctx, to) }
