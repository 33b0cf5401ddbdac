package sequencer

import (
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/shard/ownership"
)

// This file is the client's side of overlapping requests for revisions. See the package comment.

const (
	// minOverlapRoundTrip is the round-trip time from which requests for revisions overlap.
	minOverlapRoundTrip = 4 * time.Millisecond
	// roundTripSamples is the number of recent round trips, of which the shortest counts. Busy CPUs
	// delay many responses, but a long link delays all of them.
	roundTripSamples = 16
)

// overlapState holds the messages behind a lane's oldest message. Only [MainLane] has any.
type overlapState struct {
	// behind has consecutive numbers, starting after that of the oldest message.
	behind []overlapping
	// floor is above all revisions that callers have received since the lane was last idle.
	floor   int64
	samples [roundTripSamples]time.Duration
}

// overlapping is a message that was sent before its predecessor had a response.
type overlapping struct {
	request Request
	callers []*waiter
	sent    time.Time
	// early is the response, if it has overtaken the predecessor's.
	early *Response
}

// OverlapRoundTrip implements [ownership.Sequencer].
func (c *Client) OverlapRoundTrip() time.Duration { return time.Duration(c.roundTrip.Load()) }

// BeginAllocate implements [ownership.Sequencer].
func (c *Client) BeginAllocate(n int, auth uint64) func(context.Context) (ownership.Grant, error) {
	w, err := c.enqueue(MainLane, int64(n), auth, nil)
	c.overlap()
	return c.waitFunc(w, err)
}

// measureLocked records the round trip of the main lane's oldest message, which has its response.
func (c *Client) measureLocked() {
	ls, shortest := &c.mu.lanes[MainLane], time.Duration(0)
	if ls.target != c.Me {
		ls.samples[ls.request.Number%roundTripSamples] = c.now().Sub(ls.sent)
		shortest = slices.Min(ls.samples[:])
	}
	if shortest < minOverlapRoundTrip {
		shortest = 0
	}
	c.roundTrip.Store(int64(shortest))
}

// overlap sends the queued callers' request behind the messages in flight. After a retry, it sends
// nothing until all of those messages have their responses.
func (c *Client) overlap() {
	if c.OverlapRoundTrip() == 0 {
		return
	}
	c.mu.Lock()
	ls := &c.mu.lanes[MainLane]
	healthy := ls.busy && ls.awaitingResponse && !ls.resent && ls.target != c.Me
	if !healthy || len(ls.queue) == 0 || 1+len(ls.behind) == ownership.MaxOverlap {
		c.mu.Unlock()
		return
	}
	last := ls.request.Number + uint64(len(ls.behind))
	m := overlapping{sent: c.now()}
	m.request, m.callers = c.batchLocked(MainLane, last+1, nil)
	ls.behind = append(ls.behind, m)
	c.mu.Unlock()
	c.postAfter(last)
}

// postAfter sends the main lane's messages after the given number, in order. Every sender of a
// message continues with the later ones. So if one goroutine overtakes another, the message that
// the sequencer has ignored is repeated at once.
func (c *Client) postAfter(number uint64) {
	for {
		c.mu.Lock()
		ls := &c.mu.lanes[MainLane]
		number = max(number+1, ls.request.Number)
		a, target := ls.request, ls.target
		if m := ls.find(number); m != nil {
			a = m.request
			a.follows = true
		}
		due := a.Number == number && ls.busy && ls.awaitingResponse && target != c.Me
		c.mu.Unlock()
		if !due {
			return
		}
		if _, _, err := c.Post(target, a); err != nil {
			c.PeerDown(target)
			return
		}
	}
}

// find returns the overlapping message with the given number, or nil.
func (o *overlapState) find(number uint64) *overlapping {
	for i := range o.behind {
		if o.behind[i].request.Number == number {
			return &o.behind[i]
		}
	}
	return nil
}

// keepEarly stores a response until its message is the oldest, and reports whether it did.
func (o *overlapState) keepEarly(a *Response) bool {
	m := o.find(a.number)
	if m == nil || a.verdict != answered && a.verdict != refused {
		return false
	}
	early := *a
	m.early = &early
	return true
}

// superseded reports whether a response to the oldest message comes from a failed sequencer whose
// successor has already answered an earlier message.
func (ls *laneState) superseded(a *Response) bool {
	return a.verdict == answered && ls.request.Count > 0 && a.first < ls.floor
}

// promote replaces the oldest message, whose response was a, with the next one. It returns that
// message's response if a usable one has arrived.
func (ls *laneState) promote(a *Response) *Response {
	if a.verdict == answered && ls.request.Count > 0 {
		ls.floor = a.first + ls.request.Count
	}
	m := ls.behind[0]
	ls.behind = slices.Delete(ls.behind, 0, 1)
	ls.request, ls.inFlight, ls.sent = m.request, m.callers, m.sent
	if m.early == nil || ls.superseded(m.early) {
		return nil
	}
	return m.early
}
