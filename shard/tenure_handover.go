package shard

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
