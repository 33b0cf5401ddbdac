package multiraft

import (
	"sync/atomic"
	"time"
)

// A host can carry far more groups at rest than awake. When thousands are awake while processors
// are short, their ticks make messages late, late messages make elections, and elections keep them
// awake: that does not end when its cause does. So a host whose step workers fall behind with many
// groups awake is strained, and gives those the pace of rest. That is safe for the same reasons
// (see rest.go), and its leaders keep their followers as well. What it costs: a leader that stands
// still is replaced five times later, until the strain is over. The first cluster is never slowed.

const (
	// lateShare is the part of a tick after which a step worker is late with it.
	lateShare = 4
	// manyAwake is how many replicas must be awake for their ticks to matter.
	manyAwake = 100
)

// strain tells whether the step workers keep up. Times are those since any one moment, above zero.
type strain struct {
	// ticked has, for each worker, when it was given the first tick since its last round; 0 if
	// none.
	ticked [mostStepWorkers]atomic.Int64
	// late is whether a round has come late since the last look.
	late atomic.Bool
	// until is the strike at which the strain ends. It belongs to the clock.
	until uint64
	holds atomic.Bool
}

// tick notes that workers are given ticks: each has a bit, counted from 0.
func (s *strain) tick(workers uint64, now time.Duration) {
	for worker := range s.ticked {
		if workers>>worker&1 != 0 {
			s.ticked[worker].CompareAndSwap(0, int64(now))
		}
	}
}

// awaits tells whether a worker was given ticks since its last round.
func (s *strain) awaits(worker uint64) bool { return s.ticked[worker].Load() != 0 }

// round notes that the worker has stepped its groups.
func (s *strain) round(worker uint64, now, tick time.Duration) {
	if at := time.Duration(s.ticked[worker].Swap(0)); at != 0 && now-at > tick/lateShare {
		s.late.Store(true)
	}
}

// look is called at each strike, with the number of replicas that were awake at the one before. The
// strain lasts as long as a group needs to come to rest.
func (s *strain) look(strike, election uint64, awake int) {
	if s.late.Swap(false) && awake >= manyAwake {
		s.until = strike + restAfter*election
	}
	s.holds.Store(strike < s.until)
}

// Strained tells whether raft is behind with many groups. What can wait should.
func (h *Host) Strained() bool { return h.clock.strain.holds.Load() }
