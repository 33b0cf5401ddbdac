package pipeline

import (
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Step is a step of a cross-shard transaction that is logged without a new revision. It is one of:
// a Prepare (only for [Pipeline.Stage]), the Decision on a prepared transaction, an Abort record,
// or a Forget, which removes a transaction's record.
type Step struct {
	Prepare  *kvdpb.Prepared
	Hold     *Hold
	Decision *kvdpb.TxnDecision
	Abort    *kvdpb.TxnRecord
	Forget   []byte
	// Lazy lets a Decision or Forget step wait until the shard proposes its next log entry, so that
	// the step needs no Raft round trip of its own. For a lazy Decision, the field Hold must be the
	// transaction's reservation.
	Lazy bool
	// Done is called with nil on the apply goroutine once the step has applied. It gets an error if
	// the step was not logged or its outcome is unknown.
	Done func(error)
}

// Hold represents a prepared cross-shard transaction that blocks the shard's queued writes. The
// writes cannot request revisions until [Pipeline.Unhold] is called.
type Hold struct {
	ticket uint64
	// passable means that the prepared transaction no longer blocks the queued writes. Its commit
	// or abort decision is already queued, so the writes can follow that decision in the log
	// without waiting for it to apply.
	passable bool
}

func failSteps(steps []Step, err error) {
	for _, s := range steps {
		s.Done(err)
	}
}

// EnqueueStep queues a step. It enters the log after the writes that have requested a revision, and
// before all other writes.
func (p *Pipeline) EnqueueStep(s Step) error {
	p.mu.Lock()
	if p.mu.stopped {
		p.mu.Unlock()
		return p.env.NotOwner()
	}
	if len(p.mu.steps) >= p.env.Limits.Writes {
		p.mu.Unlock()
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	p.appendStepLocked(s)
	p.mu.Unlock()
	if s.Forget == nil {
		p.Kick()
	}
	return nil
}

func (p *Pipeline) appendStepLocked(s Step) {
	p.mu.steps = append(p.mu.steps, s)
	if !s.Lazy {
		return
	}
	p.mu.lazy++
	if s.Decision != nil {
		p.mu.lazyDecision, s.Hold.passable = true, true
		p.mu.passable++
	}
}

// EnqueueDecisions queues the commit or abort decisions of prepared transactions. It queues all of
// them, or fails all of them if the pipeline has stopped. If a decision has Lazy set, the caller
// must call Decided afterward.
//
// The admission limits do not apply to decisions, because a full pipeline cannot drain without
// them. The number of prepared transactions already bounds the number of decisions.
func (p *Pipeline) EnqueueDecisions(due []Step) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.stopped {
		// Fail the steps on another goroutine, because their Done takes a lock that the caller
		// holds.
		go failSteps(due, p.env.NotOwner())
		return
	}
	for _, s := range due {
		p.appendStepLocked(s)
	}
	if p.ownWorkLocked() {
		p.Kick()
	}
}

// launchSteps puts the queued steps in flight as one command, with the epoch's next sequence
// number. It returns nil if there are none.
func (p *Pipeline) launchSteps() *batch {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.stopped || len(p.mu.steps) == 0 {
		return nil
	}
	p.mu.ticket++
	return p.launchStepsLocked(p.takeStepsLocked(len(p.mu.steps)), p.mu.ticket)
}

// takeStepsLocked removes the first n steps from the queue.
func (p *Pipeline) takeStepsLocked(n int) []Step {
	// Reserve capacity for one more step, because Stage appends a Prepare.
	steps := append(make([]Step, 0, n+1), p.mu.steps[:n]...)
	p.mu.steps = slices.Delete(p.mu.steps, 0, n)
	for _, s := range steps {
		if !s.Lazy {
			continue
		}
		p.mu.lazy--
		if s.Decision != nil {
			p.mu.lazyDecision, p.mu.eager = false, max(p.mu.eager-1, 0)
		}
	}
	return steps
}

// launchStepsLocked puts steps in flight as one command.
func (p *Pipeline) launchStepsLocked(steps []Step, ticket uint64) *batch {
	c := &kvdpb.ShardTransactions{Epoch: p.env.Epoch, Seq: p.mu.nextSeq}
	for _, s := range steps {
		switch {
		case s.Prepare != nil:
			c.Prepares = append(c.Prepares, s.Prepare)
		case s.Decision != nil:
			c.Decisions = append(c.Decisions, s.Decision)
		case s.Abort != nil:
			c.Aborts = append(c.Aborts, s.Abort)
		default:
			c.Forgets = append(c.Forgets, s.Forget)
		}
	}
	// Marshalling a message without strings or required fields does not fail.
	cmd, _ := proto.Marshal(&kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Transactions{Transactions: c}})
	b := &batch{ticket: ticket, seq: c.Seq, steps: steps, cmd: cmd}
	p.mu.nextSeq++
	p.mu.inflight = append(p.mu.inflight, b)
	if invariants.Enabled {
		p.checkLaunchLocked()
	}
	return b
}

// Hold keeps queued writes from requesting revisions until Unhold. A new owner calls it for each
// undecided transaction that was prepared in an earlier epoch.
func (p *Pipeline) Hold(h *Hold) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.admitted++
	p.holdLocked(h)
}

func (p *Pipeline) holdLocked(h *Hold) {
	p.mu.ticket++
	h.ticket = p.mu.ticket
	p.mu.held = append(p.mu.held, h.ticket)
}

// Unhold must be called once the commit or abort of a prepared transaction has applied. The
// callback [Step.Done] of that decision calls it. From then on, the transaction neither blocks the
// queued writes nor counts against the admission limits.
func (p *Pipeline) Unhold(h *Hold, size int) {
	p.mu.Lock()
	if i := slices.Index(p.mu.held, h.ticket); i >= 0 {
		p.mu.held = slices.Delete(p.mu.held, i, i+1)
	}
	if h.passable {
		p.mu.passable--
	}
	p.dischargeLocked(size)
	p.wakeBarriersLocked()
	p.mu.Unlock()
}

// stepsApplied completes the steps of an applied command. It runs on the apply goroutine.
func (p *Pipeline) stepsApplied(b *batch) {
	for _, s := range b.steps {
		s.Done(nil)
	}
	p.mu.Lock()
	p.wakeBarriersLocked()
	next := p.nextLocked()
	p.mu.Unlock()
	p.hand(next)
}
