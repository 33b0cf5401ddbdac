package pipeline

import (
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/shard/ownership"
)

// overlap is a series of group commits whose requests for revisions overlap (see the package
// comment). Only the committer's goroutine uses it.
type overlap struct {
	c         *GroupCommitter
	sequencer ownership.Sequencer
	// ctx is canceled if an ownership ends while its shard takes part in a request. All requests
	// end then, because the shard's pipeline cannot exit before the earlier ones have.
	ctx    context.Context
	cancel context.CancelFunc
	// requests is in the order of sending, and sent is when the last request began.
	requests []*request
	sent     time.Time
	// lastFirst is the first revision of the last grant.
	lastFirst int64
}

// request is an overlapping request for revisions. grant and err are set once done is closed.
type request struct {
	participants []participant
	done         chan struct{}
	grant        ownership.Grant
	err          error
}

// overlapInterval returns the time between overlapping group commits, or 0 if they should not
// overlap. It covers the CPU cost of a usual group commit, so a busy member keeps large batches.
func (c *GroupCommitter) overlapInterval(s ownership.Sequencer) time.Duration {
	roundTrip := s.OverlapRoundTrip()
	cpu := max(time.Duration(c.usual)*cpuPerWrite, time.Duration(c.busy.Load())*minEntryInterval)
	if cpu > roundTrip/2 {
		return 0
	}
	return max(roundTrip/ownership.MaxOverlap, cpu)
}

// runOverlapping performs a group commit for the given pipelines, and further ones for pipelines
// that join meanwhile. It returns once no request is in flight.
func (c *GroupCommitter) runOverlapping(s ownership.Sequencer, all []*Pipeline) {
	o := &overlap{c: c, sequencer: s}
	o.ctx, o.cancel = context.WithCancel(context.Background())
	defer o.cancel()
	joined := make(chan struct{}, 1)
	joined <- struct{}{}
	c.signalJoins(joined)
	defer c.signalJoins(nil)
	for o.start(all); len(o.requests) > 0; {
		var ready <-chan struct{}
		var paced <-chan time.Time
		if interval := c.overlapInterval(s); interval > 0 && len(o.requests) < ownership.MaxOverlap && o.ctx.Err() == nil {
			if wait := interval - time.Since(o.sent); wait > 0 {
				paced = time.After(wait)
			} else {
				ready = joined
			}
		}
		select {
		case <-o.requests[0].done:
			o.finishOldest()
		case <-paced:
		case <-ready:
			c.yield()
			c.mu.Lock()
			all = c.takeWaitingLocked(nil)
			c.mu.Unlock()
			o.start(all)
		}
	}
}

func (c *GroupCommitter) signalJoins(joined chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.joined = joined
}

// start begins a group commit.
func (o *overlap) start(all []*Pipeline) {
	participants, due := o.c.gather(all, nil, true)
	for len(participants) > 0 {
		n := shareable(participants)
		o.requests, o.sent = append(o.requests, o.send(participants[:n])), time.Now()
		participants = participants[n:]
	}
	o.c.sendDecisions(due)
}

func (o *overlap) send(participants []participant) *request {
	r, first := &request{participants: participants, done: make(chan struct{})}, participants[0].writes[0]
	if first.Foreign != nil {
		close(r.done)
		return r
	}
	wait := o.sequencer.BeginAllocate(totalRevisions(participants), first.Auth)
	go func() {
		defer close(r.done)
		for i := range participants {
			stop := context.AfterFunc(participants[i].p.env.Ctx, o.cancel)
			defer stop()
		}
		r.grant, r.err = wait(o.ctx)
	}()
	return r
}

// finishOldest proposes the writes of the oldest request, which has its result.
func (o *overlap) finishOldest() {
	r := o.requests[0]
	o.requests = slices.Delete(o.requests, 0, 1)
	if r.err == nil && r.grant.First != 0 {
		invariants.Assert(r.grant.First > o.lastFirst, "pipeline: a later request got smaller revisions")
		o.lastFirst = r.grant.First
	}
	launchAll(r.participants, r.grant, r.err, o.ctx.Err() != nil)
	o.c.propose(r.participants)
}

// takeTurn locks p.turn for the committer, unless the committer holds it for an earlier request.
func (p *Pipeline) takeTurn() {
	if p.turns == 0 {
		p.turn.Lock()
	}
	p.turns++
}

// releaseTurn reverses takeTurn.
func (p *Pipeline) releaseTurn() {
	if p.turns--; p.turns == 0 {
		p.turn.Unlock()
	}
}

// mayRequestLocked reports whether the pipeline's requests in flight allow another one.
func (p *Pipeline) mayRequestLocked() bool {
	return p.mu.requesting == 0 || !p.mu.overlapFrom.IsZero() && p.mu.reservation == nil && p.turnWanted.Load() == 0
}

// beginRequestLocked records that a new batch requests revisions, and returns its ticket.
func (p *Pipeline) beginRequestLocked(overlap bool, bytes int) uint64 {
	p.mu.ticket++
	if p.mu.requests == 0 {
		p.mu.requesting = p.mu.ticket
	}
	invariants.Assert(p.mu.ticket == p.mu.requesting+uint64(p.mu.requests), "pipeline: a ticket was issued between overlapping requests")
	p.mu.requests++
	p.mu.overlapFrom = time.Time{}
	// No request follows a large batch, so overlap adds at most BatchBytes to the bytes in flight.
	if overlap && bytes <= p.env.Limits.BatchBytes/ownership.MaxOverlap {
		p.mu.overlapFrom = p.env.Now()
	}
	return p.mu.ticket
}

// endRequestLocked records that the oldest request for revisions has its result.
func (p *Pipeline) endRequestLocked() {
	p.mu.requesting++
	if p.mu.requests--; p.mu.requests == 0 {
		p.mu.requesting = 0
	}
}
