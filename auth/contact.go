package auth

import (
	"context"
	"sync"
	"time"
)

// contact tracks whether this member can reach the sequencer, and when the sequencer last confirmed
// that this member has the current users and roles.
type contact struct {
	mu sync.Mutex
	// confirmed is the start time of the last request in which the sequencer confirmed that this
	// member's users and roles are current.
	confirmed time.Time
	// reachable is canceled when the sequencer does not respond to the periodic check of the auth
	// version. It is replaced with a new context when the sequencer responds again.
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

// responded records that the sequencer responded to a request that was sent at the given time. The
// parameter "current" is true if the sequencer had the same auth version as this member.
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

// lost marks the sequencer as unreachable. It is called when the periodic check of the auth version
// gets no response.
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
// confirm that its users and roles are current. The returned channel is closed when the result
// changes.
func (s *Service) Isolated() (isolated bool, changed <-chan struct{}) {
	c := s.contact
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reachable.Err() != nil, c.changed
}

// whileReachable returns a context that is canceled when the sequencer becomes unreachable. If the
// sequencer is unreachable now, the context is already canceled.
func (c *contact) whileReachable() context.Context {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.reachable
}

// lagging reports whether this member's users and roles are stale: the sequencer is reachable, but
// has not confirmed them for longer than maxRulesAge.
func (c *contact) lagging(now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return now.Sub(c.confirmed) > maxRulesAge && c.reachable.Err() == nil
}
