package multiraft

import (
	"sync"
	"time"
)

// pendingProposals counts the proposals that are waiting for their outcome.
//
// Only the caller receives a proposal's outcome, and a caller may drop its Proposal, for example
// when its context ends. Proposals are therefore counted by the second in which they began, and
// each count expires after proposeTimeout, like the proposals themselves.
//
// All times are durations since the start of the host.
type pendingProposals struct {
	mu struct {
		sync.Mutex
		ring [proposeTimeout / time.Second]pendingSecond
	}
}

type pendingSecond struct {
	start time.Duration
	count uint64
}

func (p *pendingProposals) secondLocked(at time.Duration) *pendingSecond {
	return &p.mu.ring[at%proposeTimeout/time.Second]
}

func (p *pendingProposals) add(began time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch s, start := p.secondLocked(began), began.Truncate(time.Second); {
	case start > s.start:
		*s = pendingSecond{start: start, count: 1}
	case start == s.start:
		s.count++
	}
}

// remove undoes the call of add with the same argument, unless its count has expired.
func (p *pendingProposals) remove(began time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.secondLocked(began); s.start == began.Truncate(time.Second) && s.count > 0 {
		s.count--
	}
}

func (p *pendingProposals) count(now time.Duration) (n uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.mu.ring {
		if now-s.start < proposeTimeout {
			n += s.count
		}
	}
	return n
}
