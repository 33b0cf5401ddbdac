package sequencer

import (
	"slices"
	"time"
)

// readings lets requests for the current revision overlap on their way to a remote sequencer. They
// assign nothing, so they need no order among themselves or with the main lane. On the wire they
// are probes, which every release answers with the current revision.
//
// Rules:
//
//  1. A response serves the callers of its own message and of all earlier ones. All of them were
//     waiting when that message was sent.
//  2. A message is sent once, and no number is reused. After any failure, all callers move to the
//     main lane, which alone retries and follows redirects.
//  3. Readings go only to the sequencer that answered the last message of the main lane without a
//     retry.
//  4. Readings stop while the probe lane is busy. An older sequencer parks only a member's latest
//     probe, so the messages would displace each other. For the same reason, there are no readings
//     with quorum reads, where every request is parked.
//
// Client.mu guards all fields.
type readings struct {
	// target is the sequencer of epoch, or 0 while callers must use the main lane.
	target, epoch uint64
	queue         []*waiter
	// inFlight is ordered by number. count is the number of messages that were ever sent.
	inFlight []reading
	count    uint64
	// latency is the round trip of the last answered message.
	latency time.Duration
	timer   timer
}

// reading is a message in flight.
type reading struct {
	number  uint64
	sent    time.Time
	callers []*waiter
}

const (
	// firstReading keeps the numbers of readings apart from those of the probe lane.
	firstReading = 1 << 62
	// maxReadings limits the messages in flight, which are spread evenly over a round trip.
	maxReadings = 8
	// minReadingInterval keeps batches large where round trips are short.
	minReadingInterval = 500 * time.Microsecond
)

// slot distinguishes the messages that a member can have in flight at the same time.
func (a *Ask) slot() uint64 {
	if a.lane == ProbeLane && a.Number > firstReading {
		return uint64(lanes) + a.Number%maxReadings
	}
	return uint64(a.lane)
}

// enqueueReading returns nil if the caller must use the main lane.
func (c *Client) enqueueReading() *waiter {
	c.mu.Lock()
	r := &c.mu.readings
	if r.target == 0 || c.mu.lanes[ProbeLane].busy || len(r.queue) >= maxWaiting {
		c.mu.Unlock()
		return nil
	}
	w := c.newWaiter(0, 0)
	r.queue = append(r.queue, w)
	first := len(r.queue) == 1
	c.mu.Unlock()
	if first {
		c.advanceReadings()
	}
	return w
}

// advanceReadings sends the next message if it is due, and detects a lost one.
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
	if _, _, err := c.Post(target, Ask{lane: ProbeLane, Incarnation: c.Incarnation, Number: number}); err != nil {
		c.stopReadings()
	}
}

// nextSend returns when to send the queued callers. ok is false if there are none, or if they must
// wait for a response.
func (r *readings) nextSend() (due time.Time, ok bool) {
	n := len(r.inFlight)
	if n > 0 {
		due = r.inFlight[n-1].sent.Add(max(r.latency/maxReadings, minReadingInterval))
	}
	return due, len(r.queue) > 0 && n < maxReadings
}

// armReadingsLocked sets the timer for the next message or for the timeout of the oldest one.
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

// answerReading processes the response to a reading.
func (c *Client) answerReading(a *Answer) {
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

// stopReadings moves all callers to the main lane (rule 2).
func (c *Client) stopReadings() { c.stopReadingsIf(func(uint64, uint64) bool { return true }) }

// stopReadingsIf is like stopReadings, if obsolete holds for the sequencer that readings go to.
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

// allowReadingsLocked is called when a message of the main lane has been answered (rule 3).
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
