package manager

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// maxConcurrentStarts limits the replicas that start at a time. They mostly wait for the disk.
const maxConcurrentStarts = 16

// start starts a replica and makes it visible to requests.
func (m *Manager) start(ctx context.Context, a action) error {
	if a.first && a.join {
		if err := m.awaitCapacity(ctx); err != nil {
			return err
		}
	}
	select {
	case m.starting <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-m.starting }()
	if _, running := m.Replica(a.shard); running {
		return nil // already running: this start was decided before the shard's previous step ended
	}
	rc := multiraft.ReplicaConfig{Shard: a.shard, Replica: a.replica, QuickFirstElection: a.campaign}
	desc := m.placement.described(a.shard)
	if desc == nil {
		return nil // merged into its neighbor since the step was decided
	}
	if !slices.ContainsFunc(desc.Replicas, func(r *kvdpb.Replica) bool { return r.Replica != a.replica && !r.Learner }) {
		rc.QuickFirstElection = true
	}
	if a.first {
		var err error
		if desc, err = m.placement.current(ctx, a.shard, a.replica); desc == nil || err != nil {
			return err
		}
		if a.join {
			// The replica was added as non-voting, and must always be started with that
			// configuration.
			rc.Join, rc.NonVoting, rc.QuickFirstElection = true, true, false
		} else {
			rc.Initial = make(map[uint64]uint64, len(desc.Initial))
			for _, r := range desc.Initial {
				rc.Initial[r.Replica] = r.Member
			}
			rc.QuickFirstElection = a.campaign || (desc.Parent == 0 && m.firstCandidate(ctx, desc) == a.replica)
		}
		// Create the store's directory before the raft log. After a restart, a raft log without a
		// store then always means that the store was lost. A store without a log means that the
		// first start was interrupted and can be resumed.
		if err := m.disk.makeStore(a.shard, a.replica); err != nil {
			return err
		}
	}
	r, err := m.replica(a, desc)
	if err != nil {
		return err
	}
	if err := r.Prepare(); errors.Is(err, mvcc.ErrCorrupt) {
		m.lose(replicaID{a.shard, a.replica}, r, err)
		return nil
	} else if err != nil {
		return err
	}
	if !a.first {
		applied := r.Store().AppliedIndex()
		rc.Contains = &applied
	}
	m.note(a.shard, func(known *record) { known.opening = r })
	defer m.note(a.shard, func(known *record) { known.opening = nil })
	if err := m.cfg.Raft.StartReplica(rc, func() multiraft.StateMachine { return r }); err != nil {
		err = errors.Join(err, r.Withdraw())
		if errors.Is(err, multiraft.ErrGap) {
			m.lose(replicaID{a.shard, a.replica}, r, fmt.Errorf("%w: the store is older than the log: %w", mvcc.ErrCorrupt, err))
			return nil
		}
		return fmt.Errorf("start replica: %w", err)
	}
	m.publish(a.shard, &local{Replica: r, replica: a.replica})
	m.log.Info("started a replica", zap.Uint64("shard", a.shard), zap.Uint64("replica", a.replica), zap.Bool("first", a.first))
	// Write the "started" marker file last, so that the write does not delay requests that wait for
	// the replica. That is safe, because the raft log also shows that the replica was started.
	if marked, err := m.disk.marked(a.shard, a.replica, markStarted); err != nil || marked {
		return err
	}
	return m.disk.setMark(a.shard, a.replica, markStarted)
}

// replica creates a replica without starting it.
func (m *Manager) replica(a action, desc *kvdpb.Descriptor) (*shard.Replica, error) {
	return shard.New(shard.Config{
		Member: m.cfg.Member, Incarnation: m.cfg.Incarnation,
		Shard: a.shard, Replica: a.replica, Descriptor: desc, Joined: !began(desc, a.replica),
		Engine: m.cfg.Engine, Dir: m.disk.store(a.shard, a.replica),
		Raft: m.cfg.Bind(a.shard), Sequencer: m.cfg.Sequencer, Sink: m.cfg.Sink, Workers: m.workers, Heads: m.cfg.Heads, Txns: m.cfg.Txns, Leases: m.cfg.Leases,
		OnReshape:   m.Wake,
		OnFailed:    func(_ uint64, err error) { m.repairs.reportCorruption(replicaID{a.shard, a.replica}, err) },
		Replaceable: m.repairs.replaceable,
		OnOwner: func(id uint64, here bool) {
			m.cfg.Changed(id)
			if here {
				m.Wake()
			}
		},
		OnClaim: m.cfg.Claimed,
		Standby: m.cfg.Standby, Level: m.cfg.Level, Election: m.cfg.Election, Logger: m.log,
	})
}

// awaitCapacity waits until this member can take another shard, or ctx ends.
func (m *Manager) awaitCapacity(ctx context.Context) error {
	for {
		err := m.cfg.CheckCapacity(ctx, []uint64{m.cfg.Member})
		if err == nil || !timeutil.Sleep(ctx, retryAfter) {
			return err
		}
	}
}

// publish makes a replica visible to requests, and delivers the leader event that arrived during
// its start.
func (m *Manager) publish(id uint64, l *local) {
	m.mu.Lock()
	r := m.mu.records.at(id)
	m.replicas.add(id, l)
	e := r.event
	r.event = nil
	m.mu.Unlock()
	m.splits.started(id)
	if e != nil && e.Replica == l.replica {
		l.LeaderChanged(*e)
	}
}

// lose handles a replica that cannot start because its data is corrupt or missing. It registers the
// replica as broken, so that its status shows the error, and schedules its replacement. If the raft
// log still exists, the replica keeps voting.
func (m *Manager) lose(p replicaID, r *shard.Replica, err error) {
	r.Break(err)
	if m.cfg.Raft.HasReplica(p.shard, p.replica) {
		rc := multiraft.ReplicaConfig{Shard: p.shard, Replica: p.replica, Failed: true}
		if err := m.cfg.Raft.StartReplica(rc, func() multiraft.StateMachine { return r }); err != nil {
			m.log.Warn("a damaged replica cannot vote", zap.Uint64("shard", p.shard), zap.Error(err))
		}
	}
	m.publish(p.shard, &local{Replica: r, replica: p.replica})
	m.log.Error("a replica cannot start: its data is damaged", zap.Uint64("shard", p.shard), zap.Uint64("replica", p.replica),
		zap.String("dir", m.disk.store(p.shard, p.replica)), zap.Error(err))
	m.repairs.reportCorruption(p, err)
}

// loseUnopened is like lose, for a replica that was not created yet.
func (m *Manager) loseUnopened(a action, desc *kvdpb.Descriptor, cause error) error {
	r, err := m.replica(a, desc)
	if err == nil {
		m.lose(replicaID{a.shard, a.replica}, r, cause)
	}
	return err
}

// errLost means that a replica's raft log or store is missing.
var errLost = fmt.Errorf("%w: the raft log or the store of the replica is gone", mvcc.ErrCorrupt)
