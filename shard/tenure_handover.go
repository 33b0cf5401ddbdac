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
	// txnGrace is how long a hand-over waits for coordinators that hold latches here but have not
	// prepared. Restarting those transactions is cheaper than stalling the shard for them.
	txnGrace = 100 * time.Millisecond
)

// Release hands the shard over gracefully, so that the next owner needs no wait-out. The tenure
// stops admitting requests, finishes the admitted ones, stops reads, and only then proposes
// Release. Whatever the outcome, this process never serves again in the epoch. Leadership is then
// transferred to replica to. If that times out, this replica claims again and Release fails. If to
// is zero, Release returns once it is applied, and any replica may claim the shard. It does nothing
// unless this replica serves.
//
// A replica ignores a leadership transfer while it has unapplied committed entries, and the leader
// then rejects another transfer for an election timeout. So caughtUp, if not nil, first waits until
// replica to has applied a raft index. The transfer is attempted even if it returns false.
func (r *Replica) Release(ctx context.Context, to uint64, caughtUp func(ctx context.Context, index uint64) bool) error {
	t := r.tenure.Load()
	if t == nil || !t.Serves() {
		return nil
	}
	if _, err := t.lessor.Drain(ctx, 0); err != nil {
		// The next owner will count from the earlier checkpoints.
		r.log.Info("leases could not be checkpointed before the hand-over", zap.Error(err))
	}
	hurry := time.AfterFunc(r.cfg.scaled(txnGrace), t.parts.dismiss)
	err := t.pipeline.Drain(ctx)
	hurry.Stop()
	if err != nil {
		// Some writes are in flight. A claim of the next epoch takes them over.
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

// Resign passes raft leadership to replica to without a Release, for an owner that cannot finish
// its writes soon. The shard fails over as if this replica had been lost: the successor waits out
// the read lease, and revisions of writes that did not reach the log are skipped. If leadership
// does not move, the ownership continues.
func (r *Replica) Resign(ctx context.Context, to uint64) error { return r.driver.transfer(ctx, to) }
