package sequencer

import (
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/shard/ownership"
)

// readings pipelines requests for the current revision to a remote sequencer. Each such message is
// called a reading.
//
// The client also has two message streams (lanes), which retry their messages. The main lane
// requests revisions. The probe lane sends probes, which request the time on the sequencer's clock.
// Readings are encoded as probes, because every kvd release includes the current revision in its
// response to a probe. Readings assign no revisions, so they need no order among themselves or with
// the main lane.
//
// Rules:
//
//  1. A response serves the callers of its own message and of all earlier messages. All of these
//     callers were waiting when that message was sent.
//  2. A message is sent once, and no message number is reused. After any failure, all callers move
//     to the main lane, because only the main lane retries and follows redirects.
//  3. Readings go only to the sequencer that answered the last message of the main lane without a
//     retry.
//  4. Readings stop while the probe lane is busy. A sequencer of an older release queues only a
//     member's latest probe, so the messages would replace each other.
//
// Client.mu guards all fields.
type readings struct {
	// target is the member that pipelined requests go to, and epoch is the epoch in which it is the
	// sequencer. target is 0 while pipelining is off and callers must use [MainLane].
	target, epoch uint64
	rounds[*waiter]
}

// firstReading is the start of the message numbers for pipelined requests for the current revision.
// These requests are encoded like requests for the sequencer's clock, so only the high message
// number distinguishes them.
const firstReading = 1 << 62

// slot returns a number that limits how many requests a member can have queued at the sequencer. A
// new request replaces a queued request from the same member that has the same number. Messages
// that a member may have in flight at the same time therefore get different numbers.
func (a *Request) slot() uint64 {
	if a.lane == ProbeLane && a.Number > firstReading {
		return uint64(lanes) + a.Number%maxRounds
	}
	if a.follows {
		return uint64(lanes) + maxRounds + a.Number%ownership.MaxOverlap
	}
	return uint64(a.lane)
}

// enqueueReading queues a caller for the next pipelined current-revision request, and returns its
// waiter. It returns nil if pipelining is unavailable, in which case the caller must use
// [MainLane].
func (c *Client) enqueueReading(sent *atomic.Bool) *waiter {
	c.mu.Lock()
	r := &c.mu.readings
	if r.target == 0 || c.mu.lanes[ProbeLane].busy || len(r.queue) >= maxWaiting {
		c.mu.Unlock()
		return nil
	}
	w := c.newWaiter(0, 0, sent)
	r.queue = append(r.queue, w)
	first := len(r.queue) == 1
	c.mu.Unlock()
	if first {
		c.advanceReadings()
	}
	return w
}

// advanceReadings sends the next pipelined current-revision request if it is due. If the oldest
// request in flight has timed out, it stops pipelining instead.
func (c *Client) advanceReadings() {
	now := c.now()
	c.mu.Lock()
	r := &c.mu.readings
	if r.overdue(now, c.RetryAfter) {
		c.mu.Unlock()
		c.Stats.Resent.Add(1)
		c.stopReadings()
		return
	}
	target, number := r.target, uint64(0)
	if callers := r.begin(now); callers != nil {
		for _, w := range callers {
			w.markSent()
		}
		number = firstReading + r.count
		c.Stats.Messages.Add(1)
	}
	if r.timer == nil {
		r.timer = c.NewTimer(c.advanceReadings)
	}
	r.arm(now, c.RetryAfter)
	c.mu.Unlock()
	if number == 0 {
		return
	}
	if _, _, err := c.Post(target, Request{lane: ProbeLane, Incarnation: c.Incarnation, Number: number}); err != nil {
		c.stopReadings()
	}
}

// handleReadingResponse processes the response to a pipelined current-revision request. The
// response also serves the callers of all earlier requests that are still in flight.
func (c *Client) handleReadingResponse(a *Response) {
	now := c.now()
	c.mu.Lock()
	r := &c.mu.readings
	switch {
	case a.incarnation != c.Incarnation || !r.running(a.number-firstReading):
		c.mu.Unlock()
		c.Stats.Late.Add(1)
		return
	case a.verdict != answered:
		c.mu.Unlock()
		c.stopReadings()
		return
	}
	for _, w := range r.finish(a.number-firstReading, now) {
		w.done <- a.outcomeFor(w)
	}
	c.mu.Unlock()
	c.advanceReadings()
}

// stopReadings stops pipelining requests for the current revision. It moves their callers to the
// client's ordinary queue ([MainLane]), which can retry and follow redirects.
func (c *Client) stopReadings() { c.stopReadingsIf(func(uint64, uint64) bool { return true }) }

// stopReadingsIf is like stopReadings, but acts only if obsolete returns true for the sequencer
// that the pipelined requests currently go to.
func (c *Client) stopReadingsIf(obsolete func(member, epoch uint64) bool) {
	c.mu.Lock()
	r, main := &c.mu.readings, &c.mu.lanes[MainLane]
	if !obsolete(r.target, r.epoch) {
		c.mu.Unlock()
		return
	}
	r.target, main.queue = 0, append(main.queue, r.abort()...)
	ready := c.nextLocked(MainLane)
	c.mu.Unlock()
	if ready {
		c.drive(MainLane)
	}
}

// allowReadingsLocked enables pipelining, so that several requests for the current revision may be
// in flight at once. It is called after each response on [MainLane]. It acts only if the sequencer
// is on another member and responded without a retry.
func (c *Client) allowReadingsLocked() {
	r, main := &c.mu.readings, &c.mu.lanes[MainLane]
	if r.target == 0 && main.target != c.Me && !main.resent {
		r.target, r.epoch = main.target, main.epoch
	}
}

func (c *Client) now() time.Time {
	if c.clock != nil {
		return c.clock()
	}
	return time.Now()
}
