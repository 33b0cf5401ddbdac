package shard

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// driver makes the raft leader the shard's owner. While the local replica leads, the driver checks
// after every state change that the group is initialized, that this process owns the current epoch,
// and that it serves requests. It proposes the command for the first condition that does not hold.
// If another replica becomes the owner, for example through a former leader's delayed claim, the
// driver claims the shard again.
type driver struct {
	r   *Replica
	cfg *Config
	log *zap.Logger

	mu struct {
		sync.Mutex
		closed bool
		// leading is true while the local replica is the raft leader. stopDriving stops the drive
		// goroutine.
		leading     bool
		stopDriving context.CancelFunc
		// held is set while this replica must not claim ownership, because another replica is about
		// to take over. The timer holdEnds clears it if that does not happen.
		held     bool
		holdEnds *time.Timer
	}
	running sync.WaitGroup
}

const (
	driveRetryFirst = 5 * time.Millisecond
	driveRetryMax   = 500 * time.Millisecond
	// catchUpFirst is the first retry delay while a new leader waits to apply all committed entries
	// (catchUp). Its ReadIndex routinely fails until it has committed an entry of its own term.
	// Client requests wait meanwhile, so the delay is shorter than driveRetryFirst.
	catchUpFirst = time.Millisecond
	// catchUpTimeout limits one ReadIndex of catchUp.
	catchUpTimeout = 2 * time.Second
	// proposeTimeout limits the wait for one proposal. A command that applies after the timeout is
	// either rejected or harmless. The timeout must be longer than two slow disk syncs, or a caller
	// that retries would never see a result.
	proposeTimeout = 2 * time.Second
	// A new owner polls the sequencer's clock while it waits for earlier read leases to expire.
	// probeTimeout limits one such request, and probeRetry is the delay after a failed request.
	// maxProbeDelay caps every delay, because a change of sequencer may end the wait early.
	probeTimeout  = 2 * time.Second
	probeRetry    = 10 * time.Millisecond
	maxProbeDelay = 50 * time.Millisecond
)

// LeaderChanged notifies the replica of its group's leader. It does not block.
func (r *Replica) LeaderChanged(e multiraft.LeaderEvent) { r.driver.leaderChanged(e) }

func (d *driver) leaderChanged(e multiraft.LeaderEvent) {
	leads := e.Leader == d.cfg.Replica
	d.mu.Lock()
	if d.mu.closed {
		d.mu.Unlock()
		return
	}
	led := d.mu.leading
	d.mu.leading = leads
	switch {
	case d.r.failed.Load() != nil:
		// A replica that can no longer apply its log never claims ownership. Package manager
		// transfers its raft leadership to another replica.
	case leads && !led:
		d.startDrivingLocked()
	case led && !leads:
		d.mu.stopDriving()
		d.mu.held = false
	}
	d.mu.Unlock()
	d.r.notifyChange()
	t := d.r.tenure.Load()
	switch {
	case t == nil:
	case !leads:
		t.End()
	case led:
		// The term changed, so proposals may have been lost.
		t.pipeline.Resend()
		t.leaseLog.reelections.Add(1)
	}
}

func (d *driver) startDrivingLocked() {
	ctx, cancel := context.WithCancel(context.Background())
	d.mu.stopDriving = cancel
	d.running.Go(func() {
		defer cancel()
		d.drive(ctx)
	})
}

// stop ends the driver permanently. To wait for its goroutine to exit, call d.running.Wait.
func (d *driver) stop() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.closed, d.mu.leading = true, false
	if d.mu.stopDriving != nil {
		d.mu.stopDriving()
	}
}

// drive proposes the commands that make this replica the serving owner, and checks again after
// every state change. It runs while the replica is the raft leader.
func (d *driver) drive(ctx context.Context) {
	if !d.catchUp(ctx) {
		return
	}
	delay := timeutil.NewBackoff(driveRetryFirst, driveRetryMax)
	for ctx.Err() == nil {
		changed := d.r.changes()
		acted, err := d.step(ctx)
		if err != nil {
			d.log.Debug("ownership", zap.Error(err))
			delay.Wait(ctx)
			continue
		}
		delay.Reset()
		if acted {
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// catchUp waits until this replica has applied all committed entries, so that its ownership claim
// is based on the current epoch. It returns false if ctx ends first.
func (d *driver) catchUp(ctx context.Context) bool {
	delay := timeutil.NewBackoff(catchUpFirst, driveRetryMax)
	for ctx.Err() == nil {
		attempt, cancel := context.WithTimeout(ctx, d.cfg.scaled(catchUpTimeout))
		err := d.cfg.Raft.ReadIndex(attempt)
		cancel()
		if err == nil {
			return true
		}
		d.log.Debug("waiting to catch up before claiming", zap.Error(err))
		delay.Wait(ctx)
	}
	return false
}

// step takes the next action that this replica needs in order to serve as the owner. It reports
// whether any action was needed.
func (d *driver) step(ctx context.Context) (acted bool, err error) {
	v := d.r.view.Load()
	o := v.Ownership
	if !v.Initialized {
		init, err := d.init(v.Desc)
		if err != nil {
			return true, err
		}
		return true, d.r.proposer.propose(ctx, append([]*kvdpb.ShardCommand{init}, d.claim(o)...)...)
	}
	t := d.r.tenure.Load()
	switch {
	case t != nil && t.epoch == o.Epoch && t.Serves():
		return d.raise(ctx, v)
	case d.heldBack():
		return false, nil
	case t != nil && t.epoch == o.Epoch && !t.Over():
		return true, d.waitOut(ctx, t)
	}
	return true, d.r.proposer.propose(ctx, d.claim(o)...)
}

// init builds the group's first entry.
func (d *driver) init(desc *kvdpb.Descriptor) (*kvdpb.ShardCommand, error) {
	if desc == nil {
		desc = d.cfg.Descriptor
	}
	if desc == nil {
		return nil, errors.New("the group is not initialized, and this replica does not know what with")
	}
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{Descriptor_: desc}}}, nil
}

// claim builds the commands that make this process the owner of the next epoch. If the new owner
// need not wait for earlier read leases to expire, the Serving command follows the Claim
// immediately, which saves a round trip.
func (d *driver) claim(o ownership.State) []*kvdpb.ShardCommand {
	all := []*kvdpb.ShardCommand{{Command: &kvdpb.ShardCommand_Claim{Claim: &kvdpb.Claim{
		PreviousEpoch: o.Epoch,
		Member:        d.cfg.Member,
		Replica:       d.cfg.Replica,
		Incarnation:   d.cfg.Incarnation,
		Level:         uint32(d.cfg.Level()),

		ReadLeaseMillis: ownership.LeaseMillis(d.cfg.Election),
	}}}}
	if o.SkipsWait(d.cfg.Member) {
		all = append(all, servingOf(o.Epoch+1))
	}
	return all
}

func servingOf(epoch uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Serving{Serving: &kvdpb.Serving{Epoch: epoch}}}
}

// waitOut waits until the read leases of all earlier owners have expired, and then logs Serving.
func (d *driver) waitOut(ctx context.Context, t *tenure) error {
	if !t.pollWaitOut(ctx, t.claim.WaitOut()) {
		return nil
	}
	return d.r.proposer.propose(ctx, servingOf(t.epoch))
}

// holdBack keeps this replica from claiming ownership until it loses raft leadership or a timeout
// passes.
func (d *driver) holdBack() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.mu.held = true
	if d.mu.holdEnds != nil {
		d.mu.holdEnds.Stop()
	}
	d.mu.holdEnds = time.AfterFunc(d.cfg.waits.held, d.letGo)
}

func (d *driver) letGo() {
	d.mu.Lock()
	held := d.mu.held && !d.mu.closed
	d.mu.held = false
	d.mu.Unlock()
	if held {
		d.r.notifyChange()
	}
}

func (d *driver) heldBack() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.held
}

// raise proposes the cluster's compatibility level to the shard's log, if the log is still at a
// lower level. It is called while this process owns the shard.
func (d *driver) raise(ctx context.Context, v *shardstate.View) (acted bool, err error) {
	level := d.cfg.Level()
	// A shard that is frozen for a merge logs only merge commands. If the merge is aborted, that
	// state change makes the driver call raise again.
	if level <= v.Level || v.Frozen != nil {
		return false, nil
	}
	return true, d.r.proposer.propose(ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Raise{Raise: &kvdpb.ShardRaise{Level: uint32(level)}}})
}

func (d *driver) leading() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.leading
}

// transfer requests a leadership transfer repeatedly until this replica is no longer the leader.
func (d *driver) transfer(ctx context.Context, to uint64) error {
	ctx, cancel := context.WithTimeout(ctx, d.cfg.scaled(handOverTimeout))
	defer cancel()
	for d.leading() {
		err := d.cfg.Raft.TransferLeader(to)
		if err := d.awaitLoss(ctx); err == nil {
			break
		}
		if ctx.Err() != nil {
			return fmt.Errorf("leadership did not move to replica %d: %w", to, errors.Join(ctx.Err(), err))
		}
	}
	return nil
}

// awaitLoss waits a limited time for this replica to lose the leadership.
func (d *driver) awaitLoss(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, d.cfg.scaled(transferRetry))
	defer cancel()
	for {
		changed := d.r.changes()
		if !d.leading() {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// The cluster compatibility level is recorded in a shard's log with each ownership claim. If the
// level rises while an owner is serving, the owner logs a separate Raise command. Every replica can
// apply the entries that follow, because the level rises only when all members support it.
//
// A member starts its shards only after the cluster has reached the oldest supported level. An
// owner exists only once its claim has applied, so it uses that level's commands without a check.

// Level returns the compatibility level of the shard's log, as applied by this replica. It
// determines which commands an owner may propose. It is never above the cluster's level, and lags
// briefly after that level rises.
func (r *Replica) Level() version.Level { return r.view.Load().Level }

// LevelRaised notifies the owner that the cluster's level has risen. It does not block.
func (r *Replica) LevelRaised() { r.notifyChange() }
