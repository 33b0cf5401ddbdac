package manager

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// run reconciles after every change. It sleeps while no shard has work.
func (m *Manager) run() {
	defer m.wg.Done()
	for {
		select {
		case <-m.ctx.Done():
			return
		case <-m.wake:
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
		m.schedulePoll()
		return
	}
	// A shard runs one step at a time. Repairs go first, because a corrupt replica can make another
	// step fail again and again.
	m.repair(time.Now())
	actions := decide(v)
	for _, a := range actions {
		m.begin(a)
	}
	if len(actions) > 0 || m.Damaged() > 0 || !v.rests() {
		m.schedulePoll()
	}
	m.forget(v.shards)
	m.reshapeAll(v)
	m.mergeAll()
}

// look collects the input for [decide]. It covers the shard with the given ID, or all shards if the
// ID is 0. When it covers all shards, it does not inspect the disk for shards that have a step
// running.
func (m *Manager) look(only uint64) (situation, error) {
	v := situation{member: m.cfg.Member, shards: m.cfg.Placement.Shards(), local: map[uint64]observed{}}
	if len(v.shards) == 0 {
		return v, nil // the placement state is not known yet
	}
	running := *m.replicas.Load()
	busy := map[uint64]bool{}
	m.mu.Lock()
	if only == 0 {
		for id, r := range m.mu.records {
			busy[id] = r.busy
		}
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
			o := observed{running: true, broken: l.Broken() != nil, hasSeed: true, hasLog: true,
				started: true, pending: l.Pending().GetShard(), serving: l.Serving(), epoch: epoch}
			p := m.remembered(d.Shard).proposed
			o.proposed, o.proposedIn = p.child, p.epoch
			v.local[d.Shard] = o
			continue
		}
		o := observed{hasLog: m.cfg.Raft.HasReplica(d.Shard, replica), prepared: m.remembered(d.Shard).prepared}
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
	m.background(a.shard, func(ctx context.Context) {
		if !m.wanted(a) {
			return
		}
		err := m.perform(ctx, a)
		if err == nil || m.ctx.Err() != nil {
			return
		}
		m.log.Warn("a shard operation failed; retrying",
			zap.String("step", string(a.kind)), zap.Uint64("shard", a.shard), zap.Uint64("child", a.child), zap.Error(err))
		timeutil.Sleep(m.ctx, retryAfter)
	})
}

// background runs a step unless the shard is busy or the manager is closed, and then wakes the
// manager.
func (m *Manager) background(id uint64, run func(ctx context.Context)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.recordLocked(id)
	if m.mu.closed || r.busy {
		return
	}
	r.busy = true
	m.wg.Go(func() {
		ctx, cancel := context.WithTimeout(m.ctx, stepTimeout)
		run(ctx)
		cancel()
		m.free(id)
	})
}

// free marks a shard as no longer busy after a step, and wakes the manager.
func (m *Manager) free(id uint64) {
	m.note(id, func(r *record) { r.busy = false })
	m.Wake()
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
		m.prepare(a.shard)
		return nil
	case seed:
		return m.seed(ctx, a)
	case confirm:
		return m.confirm(ctx, a.shard)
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
		desc := m.described(a.shard)
		if desc == nil {
			return nil // the shard was merged into its neighbor after that check
		}
		r, err := m.replica(a, desc)
		if err == nil {
			m.lose(replicaID{a.shard, a.replica}, r, errLost)
		}
		return err
	case abort:
		return m.abortSplit(ctx, a)
	}
	return fmt.Errorf("unknown step %q", a.kind)
}

// abortSplit removes from the placement group the child shard of a split that was never logged. It
// first confirms with a ReadIndex that this member still owns the parent. A deposed owner may not
// know that it was deposed, and could remove a child that the new owner has reserved.
func (m *Manager) abortSplit(ctx context.Context, a action) error {
	if err := m.cfg.Bind(a.shard).ReadIndex(ctx); err != nil {
		return fmt.Errorf("confirm the ownership: %w", err)
	}
	r, ok := m.Replica(a.shard)
	if !ok {
		return nil
	}
	if owner, _ := r.Owner(); owner != m.cfg.Member || !m.wanted(a) {
		return nil
	}
	m.log.Info("aborting a split that was never logged", zap.Uint64("shard", a.shard), zap.Uint64("child", a.child))
	return m.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AbortSplit{AbortSplit: &kvdpb.AbortSplit{Child: a.child}}})
}

func (m *Manager) update(ctx context.Context, cmd *kvdpb.PlacementCommand) error {
	_, err := m.cfg.Placement.Update(ctx, cmd)
	return err
}

// current reads the placement state linearizably. It returns the shard's descriptor if the
// descriptor still lists this replica on this member, and nil otherwise.
func (m *Manager) current(ctx context.Context, id, replica uint64) (*kvdpb.Descriptor, error) {
	if err := m.cfg.Placement.Barrier(ctx); err != nil {
		return nil, fmt.Errorf("read placement: %w", err)
	}
	d := m.described(id)
	if d == nil {
		return nil, nil
	}
	if d.ReplicaOn(m.cfg.Member).GetReplica() != replica {
		return nil, nil
	}
	return d, nil
}
