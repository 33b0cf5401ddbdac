package multiraft

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/inside"
	"github.com/kvd-io/kvd/multiraft/quiesce"
)

// phases is the number of time slots into which each Raft tick interval is divided. The host
// cluster's groups are ticked in the first slot, and a tenant's groups in a slot derived from the
// tenant's number. Ticking 2,000 groups at once would occupy Dragonboat's step worker, and delay
// writes, for 40 ms.
const phases = 10

// clock delivers ticks to the replicas. It replaces Dragonboat's clock, which gives every tick to
// all replicas at the same instant. It never delivers ticks faster than time passes, because read
// leases depend on that. Package quiesce decides which replicas get fewer ticks.
type clock struct {
	h *Host
	// ticks is the number of the current tick.
	ticks    atomic.Uint64
	began    time.Time
	overload quiesce.Overload

	mu struct {
		sync.Mutex
		replicas [phases][]*replica
	}
}

// clusterOf returns the number of the tenant that a shard belongs to, or 0 for the host cluster.
func clusterOf(shard uint64) uint64 { return shard >> 32 }

func phaseOf(shard uint64) uint64 { return clusterOf(shard) % phases }

// add registers a replica, which then receives Raft ticks until it has stopped.
func (c *clock) add(r *replica) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.replicas[phaseOf(r.shard)] = append(c.mu.replicas[phaseOf(r.shard)], r)
}

func (c *clock) run() {
	cfg := &c.h.cfg
	tick := time.NewTicker(cfg.tick())
	defer tick.Stop()
	for active := 0; ; {
		select {
		case <-c.h.ctx.Done():
			return
		case <-tick.C:
		}
		began, now := time.Now(), c.ticks.Add(1)
		c.h.failover.checkSilence()
		c.h.announceRestarts()
		c.overload.Update(now, cfg.electionTicks(), active)
		active = 0
		for phase := range time.Duration(phases) {
			due := c.due(phase, now)
			active += due.active
			c.h.engine.WakeAll(due.wakes)
			if len(due.ticks) > 0 && timeutil.Sleep(c.h.ctx, time.Until(began.Add(cfg.tick()*phase/phases))) {
				c.overload.Ticked(due.workers, time.Since(c.began))
				c.h.engine.Tick(due.ticks, now)
			}
		}
	}
}

// due lists the replicas that the clock must tick or wake in one time slot (phase) of a tick.
type due struct {
	// ticks lists the replicas that get this Raft tick. workers is a bit set of the regular step
	// workers that run those replicas.
	ticks   []*inside.Replica
	workers uint64
	// wakes lists the shards whose Dragonboat apply worker must be woken. After a worker has
	// skipped a snapshot request, it does not process the tasks queued behind that request until it
	// is woken.
	wakes []uint64
	// active counts the tenants' replicas that are not quiescent.
	active int
}

func (c *clock) due(phase time.Duration, now uint64) (d due) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.replicas[phase] = slices.DeleteFunc(c.mu.replicas[phase], func(r *replica) bool { return r.stopped.Load() })
	election, overloaded := c.h.cfg.electionTicks(), c.h.Overloaded()
	for _, r := range c.mu.replicas[phase] {
		step := r.step(now, election, overloaded)
		if clusterOf(r.shard) != 0 && !step.State.Quiescent() {
			d.active++
		}
		// Add an offset per tenant, so that groups that get only every nth tick are not all ticked
		// at the same time.
		turn := now + clusterOf(r.shard)/phases
		if step.Interval != 0 && turn%step.Interval == 0 {
			if r.leading.Load() {
				r.quiescence.BeforeLeaderTick()
			}
			d.ticks = append(d.ticks, r.inside.Load())
			d.workers |= 1 << (r.shard % c.h.cfg.stepWorkers)
		}
		if !step.State.Quiescent() && turn%election == 0 {
			d.wakes = append(d.wakes, r.shard)
		}
	}
	return d
}

// step advances the replica's quiescence state machine by one tick, and carries out its decision:
// it may shrink the replica's queues or wake the leader. The caller holds clock.mu.
func (r *replica) step(now, election uint64, overloaded bool) quiesce.Decision {
	l := r.leader.Load()
	d := r.quiescence.Step(now, election, r.role(l), overloaded)
	if d.ShrinkQueues {
		r.shrinkQueues()
	}
	if d.State == quiesce.Asleep {
		r.inside.Load().Asleep.Add(1)
	}
	if d.WakeLeader {
		// The error is ignored, because inject fails only while the host is closing.
		_ = r.host.transport.inject(raftpb.Message{Type: raftpb.Heartbeat, ShardID: r.shard, To: r.id, From: l.Leader, Term: l.Term})
	}
	return d
}

// role returns the replica's role for the quiescence state machine, which gives idle replicas fewer
// ticks. A replica is exempt, and gets every tick, in three cases:
//
//   - It belongs to the host cluster.
//   - Pre-votes are disabled.
//   - It has not seen a leader since it started. Clients are waiting for such replicas, and there
//     are few of them at a time.
func (r *replica) role(l *leadership) quiesce.Role {
	switch {
	case clusterOf(r.shard) == 0 || !r.host.cfg.PreVote || l == nil || !r.elected.Load():
		return quiesce.Exempt
	case l.Leader == 0:
		return quiesce.Leaderless
	case l.Leader == r.id:
		return quiesce.Leader
	}
	return quiesce.Follower
}

// stepped tells the overload detector that one of Dragonboat's step workers has processed its
// ticks. Each step worker calls it in each iteration of its loop. Workers are numbered from 1.
func (c *clock) stepped(worker uint64) {
	if c.overload.Pending(worker - 1) {
		c.overload.Stepped(worker-1, time.Since(c.began), c.h.cfg.tick())
	}
}

// tracker returns the quiescence state of a tenant's local replica, or nil.
func (h *Host) tracker(shard uint64) *quiesce.Tracker {
	if clusterOf(shard) != 0 {
		if r := h.replica(shard); r != nil {
			return &r.quiescence
		}
	}
	return nil
}

// Sleeps reports whether the local replica of a shard is asleep: its group is idle, and none of the
// group's members has clients.
func (h *Host) Sleeps(shard uint64) bool {
	t := h.tracker(shard)
	return t != nil && t.Asleep()
}

// Overloaded reports whether this host has so many active Raft groups that its step workers fall
// behind. Callers should then postpone optional work.
func (h *Host) Overloaded() bool { return h.clock.overload.Overloaded() }
