package pipeline

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/shard/ownership"
)

// GroupCommitter proposes the writes of all shards of a member together (group commit).
//
// A raft entry itself is cheap. The cost is its overhead: a request to the sequencer, wakeups of
// raft's workers on three members, a log sync and network writes. Any number of shards can share
// these if their entries come at the same time. So pipelines do not propose on their own
// goroutines. A pipeline with queued writes registers with (joins) the committer, which requests
// the revisions for all of them at once and proposes their entries in a row. These entries are
// stepped, synced, sent, acknowledged and applied together, so their clients also return together.
// One such group commit is called a round.
//
// A round starts as soon as a pipeline has joined, with all that have joined by then. Pipelines
// that join during the sequencer request form the next round. If fewer writes than usual have
// arrived, other runnable goroutines go first (yield). If CPU is scarce and the entries are small,
// the round also waits for more writes (linger.go). If the sequencer is far away, rounds overlap
// and start at even intervals instead (overlap.go).
//
// # Invariants
//
//   - The mutex Pipeline.turn is held from the moment its writes leave the queue until they are
//     proposed. So revision order, sequence order and log order are the same.
//   - No pipeline waits for a shard whose ownership has ended. The shared sequencer request is
//     canceled, and the other pipelines ask again. As with any lost owner, that may skip revisions.
//   - The outcomes of proposals are polled (poll). Apply reports the successful ones, so only the
//     rare failures wait for the poll.
type GroupCommitter struct {
	// arrived counts the writes queued since the last group commit. usual is the typical number of
	// writes in recent group commits. Only the committer's goroutine uses usual.
	arrived atomic.Int64
	usual   int64

	lingering lingering
	// busy is the number of pipelines that have raft proposals with unknown outcomes. It is a copy
	// of len(mu.proposed) that can be read without the lock.
	busy atomic.Int64

	mu struct {
		sync.Mutex
		// waiting are the pipelines with writes to send. running is true while the goroutine runs.
		waiting []*Pipeline
		running bool
		delay   decisionDelay
		// joined is signaled when a pipeline joins. It is nil unless rounds overlap.
		joined chan struct{}
		// cancelRequest cancels the running sequencer request, and is nil if there is none.
		// Pipeline.asks is set in each pipeline that shares the request.
		cancelRequest context.CancelFunc
		// proposed lists the pipelines that have raft proposals with unknown outcomes. polling is
		// true while the timer that polls those outcomes is running.
		proposed []*Pipeline
		polling  bool
	}
}

const (
	// yields limits how often the committer yields the CPU before a group commit, to let more
	// writes arrive. With 100 clients on 8 shards and three members, yielding 3 times is better
	// than once and as good as 10 times.
	yields = 3
	// pollInterval is how often the outcomes of proposals are polled.
	pollInterval = 20 * time.Millisecond
)

// participant holds the writes that one pipeline contributes to a group commit.
type participant struct {
	p      *Pipeline
	writes []*Write
	ticket uint64
	batch  *batch
}

// join adds a pipeline to the next group commit.
func (c *GroupCommitter) join(p *Pipeline) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joinLocked(p)
}

func (c *GroupCommitter) joinLocked(p *Pipeline) {
	if !p.joined {
		p.joined = true
		c.mu.waiting = append(c.mu.waiting, p)
		c.startLocked()
		if c.mu.joined != nil && len(c.mu.joined) == 0 {
			c.mu.joined <- struct{}{}
		}
	}
}

// startLocked starts the committer's goroutine unless it is running.
func (c *GroupCommitter) startLocked() {
	if !c.mu.running {
		c.mu.running = true
		go c.run()
	}
}

// run performs one group commit after another until no pipeline is waiting.
func (c *GroupCommitter) run() {
	var all []*Pipeline
	var participants []participant
	for {
		c.yield()
		c.linger()
		c.mu.Lock()
		all = c.takeWaitingLocked(all)
		running := len(all) > 0
		c.mu.running = running
		c.mu.Unlock()
		if !running {
			return
		}
		if s := all[0].env.Sequencer; c.overlapInterval(s) > 0 {
			c.runOverlapping(s, all)
		} else {
			participants = c.runRound(all, participants[:0])
			clear(participants)
		}
		clear(all)
	}
}

// takeWaitingLocked returns the pipelines that have joined, and reuses spare for the next ones.
func (c *GroupCommitter) takeWaitingLocked(spare []*Pipeline) (all []*Pipeline) {
	all, c.mu.waiting = c.mu.waiting, spare[:0]
	for _, p := range all {
		p.joined = false
	}
	return all
}

// yield gives up the CPU a few times if fewer writes than usual have arrived. The clients of the
// last group commit are probably about to send more writes. On a busy machine, yielding lets those
// writes join the next raft entry, which saves the overhead of another entry. On an idle machine,
// nothing else is runnable, so yielding takes no time.
func (c *GroupCommitter) yield() {
	for range yields {
		if c.usual < 2 || c.arrived.Load() >= c.usual {
			return
		}
		pressure.Yield()
	}
}

// noteRoundSize updates c.usual, a decaying maximum of the number of writes per group commit, and
// resets the count of new writes.
func (c *GroupCommitter) noteRoundSize(writes, entries int) {
	c.lingering.writes, c.lingering.entries = int64(writes), int64(entries)
	c.lingering.others.Store(unanswered)
	c.usual = max(int64(writes), c.usual*7/8)
	c.arrived.Store(0)
}

// runRound performs one group commit. It proposes the pipelines' writes, and then the commit
// decisions that are due and were not sent with those.
func (c *GroupCommitter) runRound(all []*Pipeline, participants []participant) []participant {
	participants, due := c.gather(all, participants, false)
	for rest := participants; len(rest) > 0; {
		n := shareable(rest)
		c.requestRevisions(rest[:n])
		c.propose(rest[:n])
		rest = rest[n:]
	}
	c.sendDecisions(due)
	return participants
}

// gather appends the pipelines that have writes to participants, and keeps their turns. It also
// returns the other pipelines whose commit decisions are due.
func (c *GroupCommitter) gather(all []*Pipeline, participants []participant, overlap bool) (_ []participant, due []*Pipeline) {
	count := 0
	for _, p := range all {
		p.takeTurn()
		writes, ticket, decisionDue := p.gather(overlap)
		if len(writes) > 0 {
			participants = append(participants, participant{p: p, writes: writes, ticket: ticket})
			count += countRevisions(writes)
			continue
		}
		p.releaseTurn()
		// A reservation may have waited for writes that were all canceled.
		p.grantReservation()
		// If a request is in flight, the decision is sent with its writes.
		if decisionDue && p.turns == 0 {
			due = append(due, p)
		}
	}
	if count > 0 {
		c.noteRoundSize(count, len(participants))
	}
	return participants, due
}

// shareable returns how many participants, from the start of the slice, can share one sequencer
// request. They must have the same auth version and need at most maxAllocate revisions in total.
// Writes that a standby copies from its source are never combined, because they already have their
// revisions.
func shareable(participants []participant) (n int) {
	count := 0
	for i := range participants {
		w, first := participants[i].writes, participants[0].writes[0]
		count += countRevisions(w)
		if i > 0 && (first.Foreign != nil || w[0].Foreign != nil || w[0].Auth != first.Auth || count > maxAllocate) {
			return i
		}
	}
	return len(participants)
}

// maxAllocate limits the revisions of one sequencer request.
const maxAllocate = 1 << 14

// requestRevisions gets the revisions for the participants' writes and puts them in flight.
func (c *GroupCommitter) requestRevisions(participants []participant) {
	first := participants[0].writes[0]
	if first.Foreign != nil {
		launchAll(participants, ownership.Grant{}, nil, false)
		return
	}
	if allConfirmedIn(participants, first.ConfirmedIn) {
		if grant, ok, err := participants[0].p.env.Sequencer.TryConfirmed(first.ConfirmedIn, totalRevisions(participants), first.Auth); ok {
			launchAll(participants, grant, err, false)
			return
		}
	}
	ctx, end := c.begin(participants)
	grant, err := participants[0].p.env.Sequencer.Allocate(ctx, totalRevisions(participants), first.Auth)
	givenUp := ctx.Err() != nil
	end()
	launchAll(participants, grant, err, givenUp)
}

// allConfirmedIn reports whether all writes were confirmed in a sequencer epoch that their owners
// admit.
func allConfirmedIn(participants []participant, epoch uint64) bool {
	return !slices.ContainsFunc(participants, func(a participant) bool {
		return !a.p.env.Horizon.Admits(epoch) || slices.ContainsFunc(a.writes, func(w *Write) bool { return w.ConfirmedIn != epoch })
	})
}

func totalRevisions(participants []participant) (count int) {
	for i := range participants {
		count += countRevisions(participants[i].writes)
	}
	return count
}

// launchAll puts the participants' writes in flight, unless their request has failed with err.
func launchAll(participants []participant, grant ownership.Grant, err error, givenUp bool) {
	for i := range participants {
		a := &participants[i]
		switch {
		case errors.Is(err, ownership.ErrOldAuth):
			a.p.failOldAuth(a.writes)
		case err != nil:
			a.p.requeue(a.writes, givenUp)
		case a.writes[0].Foreign != nil:
			a.batch = a.p.launch(a.writes, a.ticket)
		default:
			a.p.env.Observe(grant.Reading)
			for _, w := range a.writes {
				w.assign(grant.First)
				grant.First += int64(w.revisions())
			}
			a.batch = a.p.launch(a.writes, a.ticket)
		}
	}
}

// begin returns the context for a sequencer request that the participants share, and a function to
// call when the request is done. The context is canceled if the ownership of any participant's
// shard ends.
func (c *GroupCommitter) begin(participants []participant) (context.Context, func()) {
	if len(participants) == 1 {
		return participants[0].p.env.Ctx, func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	c.mu.Lock()
	c.mu.cancelRequest = cancel
	for i := range participants {
		participants[i].p.asks = true
	}
	c.mu.Unlock()
	for i := range participants {
		// Cancel the sequencer request if a shard's ownership has already ended. The end of an
		// ownership cancels the request only if the pipeline's flag asks is set, and the ownership
		// may have ended before the flag was set.
		if participants[i].p.env.Over() {
			cancel()
		}
	}
	return ctx, func() {
		c.mu.Lock()
		c.mu.cancelRequest = nil
		for i := range participants {
			participants[i].p.asks = false
		}
		c.mu.Unlock()
		cancel()
	}
}

// ended is called when the ownership of p's shard has ended. It cancels any shared sequencer
// request that includes p.
func (c *GroupCommitter) ended(p *Pipeline) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.asks {
		c.mu.cancelRequest()
	}
}

// propose proposes the log entries of the pipelines that take part in a group commit. It releases
// each pipeline's turn, which the caller has taken.
func (c *GroupCommitter) propose(participants []participant) {
	for i := range participants {
		a := &participants[i]
		if b := a.batch; b != nil && (b.lazy == nil || a.p.propose(b.lazy)) {
			a.p.propose(b)
		}
		a.p.releaseTurn()
	}
	c.mu.Lock()
	for i := range participants {
		c.watchLocked(participants[i].p)
	}
	c.mu.Unlock()
	for i := range participants {
		// Let the pipeline send its next entry, because not all queued writes may have fit into
		// this entry.
		participants[i].p.advance()
	}
}

// watch makes the committer check the outcomes of p's raft proposals periodically.
func (c *GroupCommitter) watch(p *Pipeline) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watchLocked(p)
}

func (c *GroupCommitter) watchLocked(p *Pipeline) {
	if p.watched {
		return
	}
	p.watched = true
	c.mu.proposed = append(c.mu.proposed, p)
	c.busy.Add(1)
	if !c.mu.polling {
		c.mu.polling = true
		time.AfterFunc(pollInterval, c.poll)
	}
}

// poll checks the outcomes of the pending raft proposals of all watched pipelines, and schedules
// itself again while any are left.
func (c *GroupCommitter) poll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := c.mu.proposed[:0]
	for _, p := range c.mu.proposed {
		if p.watched = p.poll(); p.watched {
			kept = append(kept, p)
		}
	}
	clear(c.mu.proposed[len(kept):])
	c.mu.proposed = kept
	c.busy.Store(int64(len(kept)))
	if c.mu.polling = len(kept) > 0; c.mu.polling {
		time.AfterFunc(pollInterval, c.poll)
	}
}
