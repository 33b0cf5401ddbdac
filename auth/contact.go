package auth

import (
	"context"
	"sync"
	"time"
)

// contact tracks the sequencer's confirmations that this member's rules are current.
type contact struct {
	mu sync.Mutex
	// confirmed is the start of the last request in which the sequencer confirmed the rules.
	confirmed time.Time
	// reachable is canceled when a periodic confirmation gets no response, and replaced at the next
	// response.
	reachable context.Context
	cancel    context.CancelFunc
	// changed is closed and replaced when the sequencer becomes unreachable or reachable again.
	changed chan struct{}
}

func newContact() *contact {
	c := &contact{changed: make(chan struct{})}
	c.reachable, c.cancel = context.WithCancel(context.Background())
	return c
}

// responded records the response to a request that started at the given time. current reports
// whether the sequencer had the same rules as this member.
func (c *contact) responded(started time.Time, current bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if current && started.After(c.confirmed) {
		c.confirmed = started
	}
	if c.reachable.Err() != nil {
		c.reachable, c.cancel = context.WithCancel(context.Background())
		c.announceLocked()
	}
}

// lost records that a periodic confirmation got no response.
func (c *contact) lost() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reachable.Err() == nil {
		c.cancel()
		c.announceLocked()
	}
}

func (c *contact) announceLocked() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// Isolated reports whether authentication is enabled and this member cannot reach the sequencer to
// confirm its rules. The channel is closed when that changes.
func (s *Service) Isolated() (isolated bool, changed <-chan struct{}) {
	c := s.contact
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reachable.Err() != nil, c.changed
}

// whileReachable returns a context that ends when the sequencer becomes unreachable, or has ended
// if it is unreachable now.
func (c *contact) whileReachable() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reachable
}

// lagging reports whether the sequencer is reachable, but has not confirmed the rules for
// maxRulesAge.
func (c *contact) lagging(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now.Sub(c.confirmed) > maxRulesAge && c.reachable.Err() == nil
}
