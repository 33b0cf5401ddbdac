package sequencer

import (
	"slices"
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
	queue         []*waiter
	// inFlight holds the unanswered messages, ordered by message number. count is the total number
	// of messages sent so far.
	inFlight []reading
	count    uint64
	// latency is the round-trip time of the last request that the sequencer answered.
	latency time.Duration
	timer   timer
}

// reading is one pipelined request for the current revision that is in flight, with the callers
// that wait for it.
type reading struct {
	number  uint64
	sent    time.Time
	callers []*waiter
}

const (
	// firstReading is the start of the message numbers for pipelined requests for the current
	// revision. These requests are encoded like requests for the sequencer's clock, so only the
	// high message number distinguishes them.
	firstReading = 1 << 62
	// maxReadings limits how many pipelined requests for the current revision may be in flight. The
	// client spaces these requests evenly over one round-trip time.
	maxReadings = 8
	// minReadingInterval is the minimum time between two overlapping requests for the current
	// revision. Without it, short round trips would lead to many requests that each serve only a
	// few callers.
	minReadingInterval = 500 * time.Microsecond
)

// slot returns a number that limits how many requests a member can have queued at the sequencer. A
// new request replaces a queued request from the same member that has the same number. Messages
// that a member may have in flight at the same time therefore get different numbers.
func (a *Request) slot() uint64 {
	if a.lane == ProbeLane && a.Number > firstReading {
		return uint64(lanes) + a.Number%maxReadings
	}
	if a.follows {
		return uint64(lanes) + maxReadings + a.Number%ownership.MaxOverlap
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
	if len(r.inFlight) > 0 && now.Sub(r.inFlight[0].sent) >= c.RetryAfter {
		c.mu.Unlock()
		c.Stats.Resent.Add(1)
		c.stopReadings()
		return
	}
	target, number := r.target, uint64(0)
	if due, ok := r.nextSend(); ok && !due.After(now) {
		for _, w := range r.queue {
			w.markSent()
		}
		r.count++
		number = firstReading + r.count
		r.inFlight, r.queue = append(r.inFlight, reading{number: number, sent: now, callers: r.queue}), nil
		c.Stats.Messages.Add(1)
	}
	c.armReadingsLocked(now)
	c.mu.Unlock()
	if number == 0 {
		return
	}
	if _, _, err := c.Post(target, Request{lane: ProbeLane, Incarnation: c.Incarnation, Number: number}); err != nil {
		c.stopReadings()
	}
}

// nextSend returns when to send the request for the queued callers. ok is false if no caller is
// queued, or if maxReadings requests are already in flight.
func (r *readings) nextSend() (due time.Time, ok bool) {
	n := len(r.inFlight)
	if n > 0 {
		due = r.inFlight[n-1].sent.Add(max(r.latency/maxReadings, minReadingInterval))
	}
	return due, len(r.queue) > 0 && n < maxReadings
}

// armReadingsLocked sets the timer to fire when the next pipelined request is due, or when the
// oldest request in flight times out, whichever comes first.
func (c *Client) armReadingsLocked(now time.Time) {
	r := &c.mu.readings
	if len(r.inFlight) == 0 {
		r.stopTimer()
		return
	}
	wait := r.inFlight[0].sent.Add(c.RetryAfter).Sub(now)
	if due, ok := r.nextSend(); ok {
		wait = min(wait, due.Sub(now))
	}
	if r.timer == nil {
		r.timer = c.NewTimer(c.advanceReadings)
	}
	r.timer.Reset(wait)
}

func (r *readings) stopTimer() {
	if r.timer != nil {
		r.timer.Stop()
	}
}

// handleReadingResponse processes the response to a pipelined current-revision request. The
// response also serves the callers of all earlier requests that are still in flight.
func (c *Client) handleReadingResponse(a *Response) {
	now := c.now()
	c.mu.Lock()
	r := &c.mu.readings
	i := slices.IndexFunc(r.inFlight, func(m reading) bool { return m.number == a.number })
	switch {
	case i < 0 || a.incarnation != c.Incarnation:
		c.mu.Unlock()
		c.Stats.Late.Add(1)
		return
	case a.verdict != answered:
		c.mu.Unlock()
		c.stopReadings()
		return
	}
	r.latency = now.Sub(r.inFlight[i].sent)
	for _, m := range r.inFlight[:i+1] {
		for _, w := range m.callers {
			w.done <- a.outcomeFor(w)
		}
	}
	r.inFlight = slices.Delete(r.inFlight, 0, i+1)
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
	before := len(main.queue)
	for _, m := range r.inFlight {
		main.queue = append(main.queue, m.callers...)
	}
	main.queue = append(main.queue, r.queue...)
	c.countLocked(MainLane, len(main.queue)-before)
	r.target, r.queue, r.inFlight = 0, nil, nil
	r.stopTimer()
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
