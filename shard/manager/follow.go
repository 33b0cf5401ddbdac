package manager

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// follow does the periodic work for the shards that this member owns. It transfers their ownership
// to the sequencer's member, where an owner gets revisions without a network round trip. It also
// writes the cluster's compaction revision to each shard's log, so that the replicas garbage
// collect history.
func (m *Manager) follow() {
	described := map[uint64]*kvdpb.Descriptor{}
	for _, d := range m.placement.Shards() {
		described[d.Shard] = d
	}
	compacted := m.placement.Compacted()
	now := time.Now()
	impaired := m.cfg.Fitness.Impaired()
	for id, l := range m.replicas.all() {
		if impaired && l.Leads() && m.resign(l.Replica, described[id]) {
			continue
		}
		if !l.Serving() {
			m.note(id, func(r *record) { r.awayFrom = time.Time{} })
			continue
		}
		if compacted > l.Store().CompactRevision() && l.Merge().Frozen == 0 {
			m.compact(id, l.Replica, compacted)
		}
		if to, away := m.away(l, described[id], now); away && m.mayHandOver(id, to.Member) {
			m.handOver(id, l.Replica, to)
		}
		if m.mayGo(described[id]) {
			m.runner.schedulePoll()
		}
	}
}

// mayHandOver reports whether a member is healthy enough to take over a shard. Any member is better
// than an owner whose replica has diverged. An impaired one passes the shard on, if it can.
func (m *Manager) mayHandOver(id, to uint64) bool {
	return m.placement.Corrupt(id, m.cfg.Member) || m.cfg.Fitness.Accepts(to)
}

// mayGo reports whether a shard that this member owns should have a different owner. If so, the
// ownership will be transferred when the other member is available, possibly after a delay.
func (m *Manager) mayGo(d *kvdpb.Descriptor) bool {
	p := m.placement
	if p.Corrupt(d.GetShard(), m.cfg.Member) {
		return true
	}
	if preferred := d.GetPreferredOwner(); preferred != 0 {
		return preferred != m.cfg.Member
	}
	return p.OwnersFollow() && p.Sequencer() != m.cfg.Member && d.VoterOn(p.Sequencer()) != nil
}

// home returns the member that should own a shard, or zero if any member may. The first choice is
// the shard's preferred owner, if that member is alive. The second choice is the sequencer's
// member. home avoids a member that is stopping, or whose replica has diverged. The second result
// is true if the ownership transfer should start without the usual delay.
func (m *Manager) home(d *kvdpb.Descriptor) (member uint64, asked bool) {
	sound := func(member uint64) bool {
		return !m.placement.Corrupt(d.GetShard(), member) && !m.cfg.Leaves(member) && (member != m.cfg.Member || !m.Corrupt(d.GetShard()))
	}
	if p := d.GetPreferredOwner(); p != 0 && (p == m.cfg.Member || m.cfg.Alive(p)) && sound(p) {
		return p, true
	}
	sequencer := m.placement.Sequencer()
	follow := m.placement.OwnersFollow() && sequencer != 0 && sound(sequencer)
	if !sound(m.cfg.Member) {
		if follow && m.cfg.Alive(sequencer) && d.VoterOn(sequencer) != nil {
			return sequencer, true
		}
		for _, r := range d.GetReplicas() {
			if sound(r.Member) && m.cfg.Alive(r.Member) && d.VoterOn(r.Member) != nil {
				return r.Member, true
			}
		}
	}
	if follow {
		return sequencer, false
	}
	return 0, false
}

// firstSequencerTimeout bounds a new shard's wait for a sequencer. In a new cluster, the sequencer
// begins to serve a few log entries after the shards are described.
const firstSequencerTimeout = 300 * time.Millisecond

// firstCandidate returns the replica that campaigns at once in a new shard that has no parent. It
// prefers the member that should own the shard, because a handover would stall the first clients.
// Members that disagree only cause an ordinary election.
func (m *Manager) firstCandidate(ctx context.Context, d *kvdpb.Descriptor) uint64 {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.scaled(firstSequencerTimeout))
	defer cancel()
	for delay := timeutil.NewBackoff(time.Millisecond, firstSequencerTimeout/16); len(d.Initial) > 1 && m.placement.Sequencer() == 0; {
		if !delay.Wait(ctx) {
			break
		}
	}
	home, _ := m.home(d)
	for _, r := range d.Initial {
		if r.Member == home {
			return r.Replica
		}
	}
	return d.Initial[0].Replica
}

// away reports whether a shard's ownership should move now, and to which replica. It never moves
// ownership during a split, a merge or a replica change. If the owner's own replica is being
// removed, reshape moves the ownership instead.
func (m *Manager) away(l *local, d *kvdpb.Descriptor, now time.Time) (to *kvdpb.Replica, move bool) {
	home, asked := m.home(d)
	wait := handOverAfter
	if asked {
		wait = 0
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.mu.records.at(l.Shard())
	if home != 0 && home != m.cfg.Member && l.Pending() == nil && d.GetMerge() == nil && d.Changing() == nil {
		to = d.VoterOn(home)
	}
	if to == nil {
		r.awayFrom, r.failed = time.Time{}, failedHandOver{}
		return nil, false
	}
	if r.failed.to == to.Replica && now.Before(r.failed.again) {
		return nil, false
	}
	if r.awayFrom.IsZero() || (!asked && m.cfg.Overloaded()) {
		r.awayFrom = now
	}
	return to, now.Sub(r.awayFrom) >= wait
}

// stays reports whether a replica is a voter that is not being removed.
func (m *Manager) stays(id uint64, r *kvdpb.Replica) bool {
	return m.placement.described(id).VoterOn(r.Member).GetReplica() == r.Replica
}

const (
	// handOverFirst and maxHandOverDelay bound the backoff after a failed ownership transfer. The
	// backoff is needed because each attempt stalls the shard briefly.
	handOverFirst    = time.Second
	maxHandOverDelay = time.Minute
)

// failedHandOver holds the backoff state after failed attempts to transfer a shard's ownership to
// one replica.
type failedHandOver struct {
	to    uint64
	delay timeutil.Backoff
	again time.Time
}

// handOver transfers ownership to another replica in the background. The target must have caught
// up, or the shard would have no owner until it does.
func (m *Manager) handOver(id uint64, r *shard.Replica, to *kvdpb.Replica) {
	m.runner.background(id, func(ctx context.Context) {
		var err error
		switch {
		case !m.stays(id, to): // the shard's previous step may have removed the replica
			err = fmt.Errorf("replica %d on member %016x is leaving", to.Replica, to.Member)
		case !m.placement.Corrupt(id, m.cfg.Member) && m.peers.reportsDamage(ctx, id, to.Member):
			// The target would hand the shard back. Only a diverged owner transfers it anyway.
			err = fmt.Errorf("replica %d on member %016x is damaged", to.Replica, to.Member)
		default:
			err = m.giveTo(ctx, r, to)
		}
		m.note(id, func(r *record) {
			if err == nil {
				r.awayFrom, r.failed = time.Time{}, failedHandOver{}
				return
			}
			f := &r.failed
			if f.to != to.Replica {
				*f = failedHandOver{to: to.Replica, delay: timeutil.NewBackoff(handOverFirst, maxHandOverDelay)}
			}
			f.again = time.Now().Add(f.delay.Next())
		})
		m.recordHandOver(id, to.Member, err)
		if err != nil {
			m.log.Warn("could not hand a shard over", zap.Uint64("shard", id), zap.Error(err))
			return
		}
		m.log.Info("handed a shard over", zap.Uint64("shard", id), zap.Uint64("member", to.Member))
	})
}

// recordHandOver records a transfer to the preferred owner. It omits the owners that follow a new
// leader, whose events would displace all others, and the transfers that the scheduler has
// recorded, unless they fail.
func (m *Manager) recordHandOver(id, to uint64, err error) {
	if d := m.placement.described(id); to == d.GetPreferredOwner() && (err != nil || !d.GetPreferredAutomatically()) {
		name := m.cfg.Events.Name(to)
		e := eventlog.Finished(fmt.Sprintf("hand shard %d over to %s", id, name), name+" is its preferred owner", err, id)
		e.Kind, e.MemberId = kvdpb.ClusterEvent_SHARD, to
		m.cfg.Events.Record(e)
	}
}

// giveTo transfers a shard's ownership to another replica. It fails if that replica lags or its
// member is stopping.
func (m *Manager) giveTo(ctx context.Context, r *shard.Replica, to *kvdpb.Replica) error {
	if m.peers.query(ctx, r, to) != caughtUp {
		return fmt.Errorf("replica %d on member %016x has not caught up", to.Replica, to.Member)
	}
	if m.cfg.Leaves(to.Member) {
		return fmt.Errorf("member %016x is stopping", to.Member)
	}
	if m.cfg.Fitness.Impaired() {
		// A release stops the shard for several log writes, which may take seconds here.
		return r.Resign(ctx, to.Replica)
	}
	return m.release(ctx, r, to)
}

// releaseTimeout bounds the wait for the next owner to apply the Release.
const releaseTimeout = 300 * time.Millisecond

// release gives up the ownership of a shard and transfers it to the replica to. If to is nil, any
// replica may claim the shard.
func (m *Manager) release(ctx context.Context, r *shard.Replica, to *kvdpb.Replica) error {
	if to == nil {
		return r.Release(ctx, 0, nil)
	}
	return r.Release(ctx, to.Replica, func(ctx context.Context, index uint64) bool {
		ctx, cancel := context.WithTimeout(ctx, m.cfg.scaled(releaseTimeout))
		defer cancel()
		return m.peers.reaches(ctx, r.Shard(), to, index) == caughtUp
	})
}

func (m *Manager) compact(id uint64, r *shard.Replica, revision int64) {
	m.runner.background(id, func(ctx context.Context) {
		if err := r.Compact(ctx, revision); err != nil {
			m.log.Warn("could not log a compaction", zap.Uint64("shard", id), zap.Int64("revision", revision), zap.Error(err))
		}
	})
}

// CollectedRevision returns the revision up to which every replica of this member has removed
// compacted history. A replica that is still starting is ignored. If no replica holds history, the
// result is math.MaxInt64.
func (m *Manager) CollectedRevision() int64 {
	lowest := int64(math.MaxInt64)
	m.Each(func(r *shard.Replica) bool {
		store := r.Store()
		if store == nil || r.Failed() != nil || store.Damage() != nil {
			return true // a corrupt replica collects no garbage and will be replaced
		}
		lowest = min(lowest, store.CollectedRevision())
		return true
	})
	return lowest
}

const (
	// drainQueryTimeout is how long Drain waits for a replica to catch up before it tries another
	// one.
	drainQueryTimeout = 300 * time.Millisecond
	// drainInterval is how often Drain checks for newly acquired shards.
	drainInterval = 10 * time.Millisecond
)

// Drain transfers every shard that this member owns or leads to another member, before this member
// stops. Another member may still be transferring a shard to this member. So Drain returns only
// when no local replica leads a raft group that another replica could lead, or when ctx ends. It
// may be called repeatedly.
func (m *Manager) Drain(ctx context.Context) error {
	m.runner.close()
	given := map[uint64]bool{}
	for {
		again, err := m.drainOnce(ctx, given)
		if err != nil || !again {
			return err
		}
		if !timeutil.Sleep(ctx, drainInterval) {
			return fmt.Errorf("shards are still owned here: %w", ctx.Err())
		}
	}
}

// drainOnce releases the shards that this member owns now, and reports whether Drain must call it
// again. If no other replica can take a shard, drainOnce adds the shard to the map given, so that
// later calls skip it.
func (m *Manager) drainOnce(ctx context.Context, given map[uint64]bool) (again bool, err error) {
	described := map[uint64]*kvdpb.Descriptor{}
	for _, d := range m.placement.Shards() {
		described[d.Shard] = d
	}
	owned := map[uint64]*shard.Replica{}
	for id, l := range m.replicas.all() {
		phase := l.Phase()
		if given[id] || phase == shard.PhaseFollowing || phase == shard.PhaseUnfed || phase == shard.PhaseFailed {
			continue
		}
		if !l.Serving() {
			// The replica is about to become the owner: it is claiming the shard, or waiting for
			// earlier read leases to expire. Check again later, unless no other replica could take
			// the shard.
			again = again || len(m.successors(described[id])) > 0
			continue
		}
		owned[id] = l.Replica
	}
	var (
		wg   sync.WaitGroup
		mu   sync.Mutex // guards the variables again, given and errs while the goroutines below run
		errs []error
	)
	for id, r := range owned {
		wg.Go(func() {
			to := m.bestSuccessor(ctx, r, described[id])
			err := m.release(ctx, r, to)
			mu.Lock()
			defer mu.Unlock()
			if err != nil && !errors.Is(err, shard.ErrClosed) {
				errs = append(errs, err)
			}
			if to == nil {
				given[id] = true
			} else {
				again = true
			}
		})
	}
	wg.Wait()
	return again, errors.Join(errs...)
}

// successors returns the other replicas that could own a shard.
func (m *Manager) successors(d *kvdpb.Descriptor) (all []*kvdpb.Replica) {
	for _, r := range d.GetReplicas() {
		if r.Member != m.cfg.Member && r.LastingVoter() && m.cfg.Alive(r.Member) && !m.cfg.Leaves(r.Member) {
			all = append(all, r)
		}
	}
	return all
}

// bestSuccessor returns a replica that has caught up, or else the one that lags least, or nil.
func (m *Manager) bestSuccessor(ctx context.Context, owner *shard.Replica, d *kvdpb.Descriptor) *kvdpb.Replica {
	all := m.successors(d)
	switch len(all) {
	case 0:
		return nil
	case 1:
		return all[0]
	}
	ctx, cancel := context.WithTimeout(ctx, m.cfg.scaled(drainQueryTimeout))
	defer cancel()
	index, _ := owner.Applied()
	applied := make([]uint64, len(all))
	var wg sync.WaitGroup
	for i, r := range all {
		wg.Go(func() {
			if applied[i] = m.peers.applies(ctx, owner.Shard(), r, index); applied[i] >= index {
				cancel() // one replica that has caught up is enough, so stop the other queries
			}
		})
	}
	wg.Wait()
	best := 0
	for i := range all {
		if applied[i] > applied[best] {
			best = i
		}
	}
	return all[best]
}
