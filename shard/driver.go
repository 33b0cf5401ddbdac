package shard

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// The driver makes the raft leader the owner. It runs while the local replica
// leads and compares what is with what should be, again at every change: the
// group is initialized, its ownership is this process's and its tenure lives,
// the tenure serves. So whatever installs another owner, such as a late claim of
// a former leader that was forwarded, is answered by the next claim.

const (
	driveRetryFirst = 5 * time.Millisecond
	driveRetryMost  = 500 * time.Millisecond
	// catchUpFirst is shorter: a replica that was just elected cannot tell before the first entry
	// of its term is committed, and requests wait meanwhile.
	catchUpFirst = time.Millisecond
	// catchUpPatience bounds one attempt to see the present state of the group.
	catchUpPatience = 2 * time.Second
	// proposePatience bounds the wait for one proposal of the driver. Nothing
	// hangs on it: a late command is rejected or does what it should.
	proposePatience = 500 * time.Millisecond
	// probePatience bounds one question of the wait-out, probeRetry is the pause
	// after one that brought nothing.
	// probeMost bounds the pause in any case: the sequencer may be replaced.
	probePatience = 500 * time.Millisecond
	probeRetry    = 10 * time.Millisecond
	probeMost     = 50 * time.Millisecond
)

// LeaderChanged tells the replica who leads its group. It does not block.
func (r *Replica) LeaderChanged(e multiraft.LeaderEvent) {
	leads := e.Leader == r.cfg.Replica
	r.mu.Lock()
	if r.mu.closed {
		r.mu.Unlock()
		return
	}
	led := r.mu.leading
	r.mu.leading = leads
	switch {
	case r.broken.Load() != nil:
		// It claims nothing. Package manager gives the lead away.
	case leads && !led:
		r.startDrivingLocked()
	case led && !leads:
		r.mu.stopDriving()
		r.mu.held = false
	}
	r.mu.Unlock()
	r.notifyChange()
	t := r.tenure.Load()
	switch {
	case t == nil:
	case !leads:
		t.End()
	case led:
		// Another term: what was proposed in between may have been lost.
		t.pipeline.Resend()
	}
}

func (r *Replica) startDrivingLocked() {
	ctx, cancel := context.WithCancel(context.Background())
	r.mu.stopDriving = cancel
	r.drivers.Add(1)
	go func() {
		defer r.drivers.Done()
		defer cancel()
		r.drive(ctx)
	}()
}

// drive runs while the replica leads.
func (r *Replica) drive(ctx context.Context) {
	if !r.catchUp(ctx) {
		return
	}
	delay := driveRetryFirst
	for ctx.Err() == nil {
		changed := r.changes()
		acted, err := r.step(ctx)
		if err != nil {
			r.log.Debug("ownership", zap.Error(err))
			pause(ctx, delay)
			delay = min(2*delay, driveRetryMost)
			continue
		}
		delay = driveRetryFirst
		if acted {
			continue
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// catchUp waits until this replica has applied what its group has committed, so
// that a claim names the epoch that stands.
func (r *Replica) catchUp(ctx context.Context) bool {
	for delay := catchUpFirst; ctx.Err() == nil; delay = min(2*delay, driveRetryMost) {
		attempt, cancel := context.WithTimeout(ctx, catchUpPatience)
		err := r.cfg.Raft.ReadIndex(attempt)
		cancel()
		if err == nil {
			return true
		}
		r.log.Debug("waiting to catch up before claiming", zap.Error(err))
		pause(ctx, delay)
	}
	return false
}

// step does the next thing towards serving and tells whether there was one.
func (r *Replica) step(ctx context.Context) (acted bool, err error) {
	v := r.view.Load()
	o := v.Ownership
	if !v.Initialized {
		init, err := r.init(v.Desc)
		if err != nil {
			return true, err
		}
		return true, r.propose(ctx, append([]*kvdpb.ShardCommand{init}, r.claim(o)...)...)
	}
	t := r.tenure.Load()
	switch {
	case t != nil && t.epoch == o.Epoch && t.Serves():
		return r.raise(ctx, v)
	case r.heldBack():
		return false, nil
	case t != nil && t.epoch == o.Epoch && !t.Over():
		return true, r.waitOut(ctx, t)
	}
	return true, r.propose(ctx, r.claim(o)...)
}

// init is the first entry of the group.
func (r *Replica) init(desc *kvdpb.Descriptor) (*kvdpb.ShardCommand, error) {
	if desc == nil {
		desc = r.cfg.Descriptor
	}
	if desc == nil {
		return nil, errors.New("the group is not initialized, and this replica does not know what with")
	}
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Init{Init: &kvdpb.ShardInit{Descriptor_: desc}}}, nil
}

// claim makes this process the owner of the next epoch, a serving one where that needs no
// wait: keys wait for both.
func (r *Replica) claim(o ownership.State) []*kvdpb.ShardCommand {
	all := []*kvdpb.ShardCommand{{Command: &kvdpb.ShardCommand_Claim{Claim: &kvdpb.Claim{
		PreviousEpoch: o.Epoch,
		Member:        r.cfg.Member,
		Replica:       r.cfg.Replica,
		Incarnation:   r.cfg.Incarnation,
		Level:         uint32(r.cfg.Level()),
	}}}}
	if o.Spares(r.cfg.Member) {
		all = append(all, servingOf(o.Epoch+1))
	}
	return all
}

func servingOf(epoch uint64) *kvdpb.ShardCommand {
	return &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Serving{Serving: &kvdpb.Serving{Epoch: epoch}}}
}

// waitOut waits until no lease of an earlier owner can hold any more, and logs
// Serving.
func (r *Replica) waitOut(ctx context.Context, t *tenure) error {
	if !r.probeOut(ctx, t, ownership.NewWaitOut(t.mustWait)) {
		return nil
	}
	return r.propose(ctx, servingOf(t.epoch))
}

// probeOut asks the sequencer until a wait-out is over; false if the tenure or ctx is
// before.
func (r *Replica) probeOut(ctx context.Context, t *tenure, wait *ownership.WaitOut) bool {
	var began ownership.Stamp
	for !wait.Ready() && ctx.Err() == nil && !t.Over() {
		attempt, cancel := context.WithTimeout(ctx, probePatience)
		stamp, err := r.cfg.Sequencer.Probe(attempt)
		cancel()
		var notServing *ownership.ErrNotServing
		delay := probeRetry
		switch {
		case errors.As(err, &notServing):
			wait.NotYetServing(notServing.SeqEpoch)
		case err != nil:
		case wait.Answer(stamp):
			continue
		default:
			if began.SeqEpoch != stamp.SeqEpoch {
				began = stamp
			}
			delay = min(probeMost, max(probeRetry, began.Reading+ownership.LeaseDuration-stamp.Reading))
		}
		pause(ctx, delay)
	}
	return wait.Ready() && !t.Over()
}

// holdBack keeps the driver from claiming until leadership changes, or for a
// while.
func (r *Replica) holdBack() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.held = true
	if r.mu.holdEnds != nil {
		r.mu.holdEnds.Stop()
	}
	r.mu.holdEnds = time.AfterFunc(r.cfg.waits.held, r.letGo)
}

func (r *Replica) letGo() {
	r.mu.Lock()
	held := r.mu.held && !r.mu.closed
	r.mu.held = false
	r.mu.Unlock()
	if held {
		r.notifyChange()
	}
}

func (r *Replica) heldBack() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.held
}
