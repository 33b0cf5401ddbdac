package pipeline

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft"
)

// Pipeline assigns revisions to the writes of a shard's owner and proposes them to the shard's raft
// log. It exists for one period of ownership ([Tenure]).
type Pipeline struct {
	env Env
	// wake wakes the pipeline's goroutine.
	wake chan struct{}
	// turn is the mutex that a goroutine must hold to request revisions or to propose for this
	// pipeline. It is locked before all other locks. No function that is called under it locks it
	// again.
	turn sync.Mutex
	// turns counts the rounds for which the committer holds turn. Only its goroutine uses turns.
	turns int
	// turnWanted counts the calls of send that wait for turn.
	turnWanted atomic.Int32
	// These flags record the pipeline's state in the [GroupCommitter], and the committer's mutex
	// guards them:
	//   - joined: the pipeline waits for the next group commit.
	//   - asks: the pipeline takes part in the running sequencer request.
	//   - watched: the committer polls the outcomes of the pipeline's proposals.
	//   - delays: the pipeline has a commit decision that is being delayed.
	joined, asks, watched, delays bool

	mu struct {
		sync.Mutex
		// admitted counts the writes that have passed admission control and have not finished.
		// admittedBytes is their total size.
		admitted, admittedBytes int
		queue                   []*Write
		queueBytes              int
		// full is true while the queue holds at least a full batch.
		full bool
		// steps holds the queued steps of cross-shard transactions. lazy counts the steps that may
		// wait for the next log entry ([Step.Lazy]). lazyDecision is set if one of those steps is a
		// commit decision.
		steps        []Step
		lazy         int
		lazyDecision bool
		// eager is how many of the next commit decisions are sent immediately, although they could
		// wait for another log entry ([Step.Lazy]).
		eager int
		// passable is the number of prepared transactions in mu.held that no longer block the
		// queued writes. Their commit decisions are already queued or in flight, and so will reach
		// the log before those writes.
		passable int
		// held has one element for each cross-shard transaction that is prepared but undecided: the
		// ticket of its [Hold]. These transactions block the queued writes.
		held []uint64
		// reservation is the pending call of [Pipeline.Reserve], or nil. reserved is set from its
		// grant until Stage or Unreserve. reservedLast means that no write has left the queue
		// since.
		reservation            *reservation
		reserved, reservedLast bool
		// absorb is set once the command that merges the right neighbor into this shard is queued.
		absorb *absorption
		// stopped means that no more writes leave the queue. handed means that Take or Conclude has
		// removed the batches in flight, to pass them to the next epoch or to fail them.
		stopped, handed bool
		// drained is set by Drain, and new writes are rejected from then on. It is closed when the
		// last admitted write has finished.
		drained  chan struct{}
		inflight []*batch
		nextSeq  uint64
		pacer    pacer
		// settling holds raft proposals whose batches have already applied or failed, but whose
		// outcomes the method poll has not received from raft yet.
		settling []Proposal
		// paused means that the pipeline is backing off, for example because raft rejected or lost
		// a proposal. moved means that a batch has applied since the last backoff.
		paused, moved bool

		// ticket is a counter that numbers the batches in the order in which they request
		// revisions. asking is the oldest batch whose sequencer request is running, or 0. requests
		// counts such batches, whose numbers are consecutive.
		ticket, requesting uint64
		requests           int
		// overlapFrom is when the last request began, or zero if no request may overlap it.
		overlapFrom time.Time
		waiting     []barrier
	}
}

// batch is the content of one raft command: either writes that have their revisions, or steps of
// cross-shard transactions, which need no revisions.
type batch struct {
	ticket, seq uint64
	writes      []*Write
	steps       []Step
	cmd         []byte
	// history means that the writes are another store's history. Such a command is compressed when
	// it is proposed, which happens outside the pipeline's lock.
	history bool
	// lazy is the batch that must be proposed just before this batch, or nil. It holds the
	// transaction steps that were waiting for the next log entry ([Step.Lazy]).
	lazy *batch
	// proposal is nil if the batch has to be proposed, or proposed again. proposed is the time of
	// the first proposal.
	proposal Proposal
	proposed time.Time
	// launched is when the batch was put in flight, according to Env.Now. It is set only for
	// batches of writes.
	launched time.Time
	// over means that the batch is no longer in flight in this pipeline: it has applied, has
	// failed, or was passed to the next epoch.
	over bool
}

const (
	resendFirst = 2 * time.Millisecond
	resendMax   = 200 * time.Millisecond
)

// New returns a pipeline, which does nothing before Run.
func New(env Env) *Pipeline {
	return &Pipeline{env: env, wake: make(chan struct{}, 1)}
}

// Kick wakes the pipeline to check for work.
func (p *Pipeline) Kick() {
	select {
	case p.wake <- struct{}{}:
	default:
	}
}

// Admit counts a write of the given size against the limits, or rejects it.
func (p *Pipeline) Admit(size int) error {
	l := &p.env.Limits
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.stopped || p.mu.drained != nil {
		return p.env.NotOwner()
	}
	if p.mu.admitted >= l.Writes || (p.mu.admitted > 0 && p.mu.admittedBytes+size > l.WriteBytes) {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	p.mu.admitted++
	p.mu.admittedBytes += size
	return nil
}

// Discharge reverses [Pipeline.Admit] for a finished write, so that the write no longer counts
// against the limits.
func (p *Pipeline) Discharge(size int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.dischargeLocked(size)
}

func (p *Pipeline) dischargeLocked(size int) {
	p.mu.admitted--
	p.mu.admittedBytes -= size
	if invariants.Enabled {
		p.checkAdmittedLocked()
	}
	if p.mu.admitted == 0 && p.mu.drained != nil && !p.mu.stopped {
		close(p.mu.drained)
		p.mu.stopped = true
	}
}

// Enqueue adds an evaluated write to the queue. It returns false if the pipeline has stopped.
func (p *Pipeline) Enqueue(w *Write) bool {
	p.mu.Lock()
	if p.mu.stopped {
		p.mu.Unlock()
		return false
	}
	p.mu.queue = slices.Insert(p.mu.queue, p.placeLocked(w), w)
	p.mu.queueBytes += w.Bytes
	p.queueChangedLocked()
	p.env.GroupCommitter.arrive(w.revisions())
	// If nothing can be sent now, the write stays queued. The pipeline checks again when a batch in
	// flight has applied.
	next := p.nextLocked()
	p.mu.Unlock()
	p.hand(next)
	invariants.Stall()
	return true
}

// queueChangedLocked must be called after each change of the queue. Writes always wait for the
// batch in flight, however idle the shard is. Only a full batch shows that the shard falls behind.
func (p *Pipeline) queueChangedLocked() {
	was := p.mu.full
	p.mu.full = len(p.mu.queue) >= p.env.Limits.BatchWrites || p.mu.queueBytes >= p.env.Limits.BatchBytes
	switch {
	case p.mu.full == was || p.env.Stall == nil:
	case was:
		p.env.Stall.End()
	default:
		p.env.Stall.Begin()
	}
}

const (
	// A queued write of at least largeWrite bytes may be overtaken by up to maxPassed smaller
	// writes.
	largeWrite = 64 << 10
	maxPassed  = 1000
)

// placeLocked returns the position at which to insert a write into the queue.
func (p *Pipeline) placeLocked(w *Write) int {
	at := len(p.mu.queue)
	if w.Bytes >= largeWrite || w.Foreign != nil {
		return at
	}
	for ; at > 0; at-- {
		before := p.mu.queue[at-1]
		if before.Bytes < largeWrite || before.Foreign != nil || before.passed == maxPassed {
			break
		}
		before.passed++
	}
	return at
}

// next identifies the goroutine that must be woken to send the pipeline's next entry.
type next uint8

const (
	nothing next = iota
	// ownNext selects the pipeline's own goroutine, and committerNext selects the [GroupCommitter].
	ownNext
	committerNext
	// reservationNext grants the pending reservation, on the calling goroutine.
	reservationNext
)

func (p *Pipeline) nextLocked() next {
	switch {
	case p.reservationDueLocked():
		return reservationNext
	case p.mu.stopped || p.mu.paused:
		return nothing
	case p.ownWorkLocked():
		return ownNext
	case p.writesReadyLocked(), p.decisionDueLocked():
		return committerNext
	}
	return nothing
}

func (p *Pipeline) hand(n next) {
	switch n {
	case ownNext:
		p.Kick()
	case committerNext:
		p.env.GroupCommitter.join(p)
	case reservationNext:
		p.grantReservation()
	}
}

// advance wakes the pipeline's goroutine or the committer, if either has an entry to send for this
// pipeline.
func (p *Pipeline) advance() {
	p.mu.Lock()
	next := p.nextLocked()
	p.mu.Unlock()
	p.hand(next)
}

// ownWorkLocked reports whether the pipeline's goroutine has an entry to send.
func (p *Pipeline) ownWorkLocked() bool { return p.absorbsLocked() || len(p.mu.steps) > p.mu.lazy }

// heldLocked reports whether an undecided cross-shard transaction keeps the queued writes from
// requesting revisions.
func (p *Pipeline) heldLocked() bool { return len(p.mu.held) > p.mu.passable }

// openLocked reports whether the committer may request revisions for this pipeline.
func (p *Pipeline) openLocked() bool {
	return !p.mu.stopped && !p.mu.paused && p.mayRequestLocked() && !p.heldLocked() && !p.ownWorkLocked() && !p.reservationDueLocked()
}

// writesReadyLocked reports whether the next batch of writes may be sent.
func (p *Pipeline) writesReadyLocked() bool {
	l := &p.env.Limits
	switch n := len(p.mu.inflight); {
	case len(p.mu.queue) == 0 || !p.openLocked():
		return false
	case n == 0:
		return true
	case p.mu.inflight[n-1].proposal == nil:
		return false
	case p.mu.reservation != nil && n < maxPacedDepth:
		// The reservation waits for these writes, while its group may be blocking other shards.
		return true
	case n < l.Depth && p.mu.full:
		return true
	}
	return p.paceDueLocked()
}

// Run is the pipeline's goroutine. It returns once the ownership has ended and the committer no
// longer uses the pipeline.
func (p *Pipeline) Run() {
	timer := time.NewTimer(0)
	<-timer.C
	defer timer.Stop()
	defer func() {
		p.turn.Lock()
		defer p.turn.Unlock()
	}()
	delay := timeutil.NewBackoff(resendFirst, resendMax)
	armed := false
	for {
		select {
		case <-p.env.Ctx.Done():
			return
		case <-p.wake:
		case <-timer.C:
			armed = false
			p.unpause()
		}
		if armed || !p.env.Serves() {
			continue
		}
		p.send()
		if paused, moved := p.paused(); paused {
			if moved {
				delay.Reset()
			}
			timer.Reset(delay.Next())
			armed = true
		}
	}
}

// pause makes the pipeline back off after a failed attempt to send a batch. The pipeline's
// goroutine retries after a delay.
func (p *Pipeline) pause() {
	p.mu.Lock()
	p.mu.paused = true
	p.mu.Unlock()
	p.Kick()
}

// paused reports whether the pipeline is backing off, and whether a batch has applied since the
// last backoff.
func (p *Pipeline) paused() (paused, moved bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.paused {
		moved, p.mu.moved = p.mu.moved, false
	}
	return p.mu.paused, moved
}

func (p *Pipeline) unpause() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.paused = false
}

// poll checks the outcomes of raft proposals, and reports whether to poll again.
//
// A batch that has applied is no longer in flight. So an outcome for the oldest batch in flight
// means a problem: its entry was dropped, arrived out of sequence or has an unknown result. After a
// delay, the pipeline proposes that batch and all later batches in flight again. A new batch would
// be rejected as out of sequence until they are all in the log.
func (p *Pipeline) poll() (again bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.settling = slices.DeleteFunc(p.mu.settling, func(q Proposal) bool {
		_, over := pollOutcome(q)
		return over
	})
	if p.env.Over() {
		// This epoch has ended. Only the next epoch's pipeline may propose these batches again.
		p.dropProposalsLocked()
		return len(p.mu.settling) > 0
	}
	if len(p.mu.inflight) == 0 {
		return len(p.mu.settling) > 0
	}
	if b := p.mu.inflight[0]; b.proposal != nil {
		if o, over := pollOutcome(b.proposal); over {
			b.proposal = nil
			p.dropProposalsLocked()
			p.mu.paused = true
			p.Kick()
			for range p.mu.inflight {
				p.env.Resent()
			}
			p.env.Log.Debug("batch did not apply, it is proposed again",
				zap.Uint64("epoch", p.env.Epoch), zap.Uint64("seq", b.seq), zap.Stringer("outcome", o.Kind), zap.Error(o.Err))
		}
	}
	return true
}

// pollOutcome returns a proposal's outcome if it is available, without blocking.
func pollOutcome(p Proposal) (o multiraft.Outcome, over bool) {
	select {
	case s := <-p.Done():
		return p.Outcome(s), true
	default:
		return o, false
	}
}

// Resend proposes all batches in flight again.
func (p *Pipeline) Resend() {
	p.mu.Lock()
	p.dropProposalsLocked()
	p.mu.Unlock()
	p.Kick()
}

// dropProposalsLocked marks all batches in flight as not proposed.
func (p *Pipeline) dropProposalsLocked() {
	for _, b := range p.mu.inflight {
		if b.proposal != nil {
			p.mu.settling = append(p.mu.settling, b.proposal)
			b.proposal = nil
		}
	}
}

// OldestSeq returns the sequence number of the oldest batch in flight.
func (p *Pipeline) OldestSeq() (seq uint64, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.mu.inflight) == 0 {
		return 0, false
	}
	return p.mu.inflight[0].seq, true
}

// Backlog holds the lengths of a pipeline's queues.
type Backlog struct {
	// Queued counts the writes that have not requested a revision, Steps the queued transaction
	// steps, and Batches the batches that are requesting revisions or are in flight.
	Queued, Steps, Batches int
	// Barriers counts the callers that wait in Barrier.
	Barriers  int
	Absorbing bool
}

// Empty reports whether nothing is queued or in flight.
func (b Backlog) Empty() bool { return b.Queued+b.Steps+b.Batches == 0 }

// Backlog returns the current queue lengths.
func (p *Pipeline) Backlog() Backlog {
	p.mu.Lock()
	defer p.mu.Unlock()
	return Backlog{
		Queued: len(p.mu.queue), Steps: len(p.mu.steps), Batches: len(p.mu.inflight) + p.mu.requests,
		Barriers: len(p.mu.waiting), Absorbing: p.mu.absorb != nil,
	}
}
