package manager

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// run reconciles after every change. It sleeps while no shard has work.
func (m *Manager) run() {
	for {
		select {
		case <-m.runner.ctx.Done():
			return
		case <-m.runner.reconcile:
			m.step()
			m.follow()
		}
	}
}

// step begins the next step of each shard that has one.
func (m *Manager) step() {
	v, err := m.look(0)
	if err != nil {
		m.log.Error("cannot look at the replicas' directories", zap.Error(err))
		m.runner.schedulePoll()
		return
	}
	// A shard runs one step at a time. Repairs go first, because a corrupt replica can make another
	// step fail again and again.
	m.repairs.advance(time.Now())
	actions := decide(v)
	for _, a := range actions {
		m.begin(a)
	}
	if len(actions) > 0 || m.CorruptCount() > 0 || !v.rests() {
		m.runner.schedulePoll()
	}
	m.forget(v.shards)
	m.reshapeAll(v)
	m.merges.advance()
}

// look collects the input for [decide]. It covers the shard with the given ID, or all shards if the
// ID is 0. When it covers all shards, it does not inspect the disk for shards that have a step
// running.
func (m *Manager) look(only uint64) (situation, error) {
	v := situation{member: m.cfg.Member, shards: m.placement.Shards(), local: map[uint64]observed{}}
	if len(v.shards) == 0 {
		return v, nil // the placement state is not known yet
	}
	running := m.replicas.all()
	var busy map[uint64]bool
	if only == 0 {
		busy = m.runner.busyShards()
	}
	m.mu.Lock()
	if len(m.mu.dropped) > 0 {
		v.dropped = maps.Clone(m.mu.dropped)
	}
	for p := range m.mu.found {
		if l := running[p.shard]; (only == 0 || p.shard == only) && (l == nil || l.replica != p.replica) {
			v.here = append(v.here, p)
		}
	}
	m.mu.Unlock()
	for id, l := range running {
		if only == 0 || id == only {
			v.here = append(v.here, replicaID{id, l.replica})
		}
	}
	if only != 0 {
		v.shards = related(v.shards, only)
	}
	for _, d := range v.shards {
		mine := d.ReplicaOn(m.cfg.Member)
		if mine == nil {
			continue
		}
		replica := mine.Replica
		l := running[d.Shard]
		if l == nil && busy[d.Shard] {
			v.local[d.Shard] = observed{busy: true}
			continue
		}
		if l != nil && l.replica != replica {
			v.local[d.Shard] = observed{other: true}
			continue
		}
		if l != nil {
			_, epoch := l.Owner()
			o := observed{running: true, broken: l.Failed() != nil, hasSeed: true, hasLog: true,
				started: true, pending: l.Pending().GetShard(), serving: l.Serving(), epoch: epoch}
			p := m.splits.state(d.Shard).proposed
			o.proposed, o.proposedIn = p.child, p.epoch
			v.local[d.Shard] = o
			continue
		}
		o := observed{hasLog: m.cfg.Raft.HasReplica(d.Shard, replica), prepared: m.splits.state(d.Shard).prepared}
		var err [3]error
		o.hasSeed, err[0] = m.disk.hasStore(d.Shard, replica)
		o.started, err[1] = m.disk.marked(d.Shard, replica, markStarted)
		o.removed, err[2] = m.disk.marked(d.Shard, replica, markRemoved)
		if err := errors.Join(err[:]...); err != nil {
			return v, err
		}
		v.local[d.Shard] = o
	}
	return v, nil
}

// begin runs an action in the background unless the shard is busy, and then wakes the manager.
func (m *Manager) begin(a action) {
	m.runner.background(a.shard, func(ctx context.Context) {
		if !m.wanted(a) {
			return
		}
		err := m.perform(ctx, a)
		if err == nil || m.runner.ctx.Err() != nil {
			return
		}
		m.log.Warn("a shard operation failed; retrying",
			zap.String("step", string(a.kind)), zap.Uint64("shard", a.shard), zap.Uint64("child", a.child), zap.Error(err))
		timeutil.Sleep(m.runner.ctx, retryAfter)
	})
}

// wanted checks that the action a is still the shard's next step, by running [decide] again. The
// caller must have marked the shard as busy. The check is needed because another step may have run
// since a was chosen. For example, an outdated abort could remove the child of a split that was
// logged meanwhile.
func (m *Manager) wanted(a action) bool {
	v, err := m.look(a.shard)
	return err == nil && slices.Contains(decide(v), a)
}

func (m *Manager) perform(ctx context.Context, a action) error {
	switch a.kind {
	case prepare:
		m.splits.prepare(a.shard)
		return nil
	case seed:
		return m.splits.seed(ctx, a, m.loseUnopened)
	case confirm:
		return m.splits.confirm(ctx, a.shard)
	case start:
		return m.start(ctx, a)
	case retire:
		return m.retire(ctx, a)
	case done:
		r, ok := m.Replica(a.shard)
		if !ok {
			return nil
		}
		return r.SplitDone(ctx, a.child)
	case lost:
		// The replica's data really is lost. A concurrent first start or removal can briefly look
		// like lost data, but m.wanted has checked again while no other step was running.
		desc := m.placement.described(a.shard)
		if desc == nil {
			return nil // the shard was merged into its neighbor after that check
		}
		return m.loseUnopened(a, desc, errLost)
	case abort:
		return m.splits.abort(ctx, a, m.wanted)
	}
	return fmt.Errorf("unknown step %q", a.kind)
}
