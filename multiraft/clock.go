package multiraft

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/multiraft/inside"
)

// phases is into how many parts a tick is cut. Groups of the first cluster have their tick at its
// beginning, those of the others in the part that follows from their cluster's number: the step
// worker takes 40 ms for the ticks of two thousand, and whoever writes would wait for all of them.
const phases = 10

// clock lets time go by for the replicas, in place of Dragonboat's, which gives all of them each
// tick, and at the same moment. No replica gets more ticks than there was time for: read leases
// rest on that. Some get fewer; see rest.go, sleep.go and strain.go.
type clock struct {
	h *Host
	// strikes counts the ticks that have begun.
	strikes atomic.Uint64
	began   time.Time
	strain  strain

	mu struct {
		sync.Mutex
		replicas [phases][]*replica
	}
}

func phaseOf(shard uint64) uint64 { return clusterOf(shard) % phases }

// add has a replica tick, until it has ended.
func (c *clock) add(r *replica) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.replicas[phaseOf(r.shard)] = append(c.mu.replicas[phaseOf(r.shard)], r)
}

func (c *clock) run() {
	cfg := &c.h.cfg
	tick := time.NewTicker(cfg.tick())
	defer tick.Stop()
	for awake := 0; ; {
		select {
		case <-c.h.ctx.Done():
			return
		case <-tick.C:
		}
		began, now := time.Now(), c.strikes.Add(1)
		c.h.welcome()
		c.strain.look(now, cfg.electionTicks(), awake)
		awake = 0
		for phase := range time.Duration(phases) {
			due := c.due(phase, now)
			awake += due.awake
			c.h.engine.WakeAll(due.wakes)
			if len(due.ticks) > 0 && pause.For(c.h.ctx, time.Until(began.Add(cfg.tick()*phase/phases))) {
				c.strain.tick(due.workers, time.Since(c.began))
				c.h.engine.Tick(due.ticks, now)
			}
		}
	}
}

// due is what a phase brings.
type due struct {
	// ticks are who gets this one, workers has a bit for each of their step workers.
	ticks   []*inside.Replica
	workers uint64
	// wakes are shards for apply workers to look at: one that has passed over a request for a
	// snapshot leaves what follows it.
	wakes []uint64
	// awake counts the replicas of further clusters that do not rest.
	awake int
}

func (c *clock) due(phase time.Duration, now uint64) (d due) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.replicas[phase] = slices.DeleteFunc(c.mu.replicas[phase], func(r *replica) bool { return r.ended.Load() })
	election, strained := c.h.cfg.electionTicks(), c.h.Strained()
	for _, r := range c.mu.replicas[phase] {
		every := r.pace(now, election, strained)
		if clusterOf(r.shard) != 0 && !r.rest.rests {
			d.awake++
		}
		// Groups of one phase take turns.
		turn := now + clusterOf(r.shard)/phases
		if every != 0 && turn%every == 0 {
			if r.leading.Load() {
				r.sleep.decide()
			}
			d.ticks = append(d.ticks, r.inside.Load())
			d.workers |= 1 << (r.shard % c.h.cfg.stepWorkers)
		}
		if !r.rest.rests && turn%election == 0 {
			d.wakes = append(d.wakes, r.shard)
		}
	}
	return d
}

// stepped is called by a step worker, which has its number from 1, in each of its rounds.
func (c *clock) stepped(worker uint64) {
	if c.strain.awaits(worker - 1) {
		c.strain.round(worker-1, time.Since(c.began), c.h.cfg.tick())
	}
}
