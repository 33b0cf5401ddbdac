package pipeline

import (
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Step is a step of a cross-shard transaction that needs no revision: a Prepare with its Hold, a
// Decision, an Abort or a Forget.
type Step struct {
	Prepare  *kvdpb.Prepared
	Hold     *Hold
	Decision *kvdpb.TxnDecision
	Abort    *kvdpb.TxnRecord
	Forget   []byte
	// Lazy lets a Decision or Forget wait for the shard's next entry (lazy.go). A lazy Decision
	// names the Hold of its part.
	Lazy bool
	// Done is called with nil on the apply goroutine once the step has applied. It gets an error if
	// the step was not logged or its outcome is unknown.
	Done func(error)
}

// Hold represents a Prepare that keeps queued writes from requesting revisions until Unhold.
type Hold struct {
	ticket uint64
	// passable means that writes may follow the part's decision without waiting for it to apply.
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

// EnqueueDecisions queues the decisions of prepared parts, all or none. Only a stopped pipeline
// rejects them: the number of parts already bounds them, and a full pipeline needs them to drain.
// After a lazy decision, the caller must call Decided.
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
	n, size := 0, 0
	for n < len(p.mu.steps) && size < maxStepBytes {
		s := &p.mu.steps[n]
		n++
		if s.Prepare != nil {
			size += proto.Size(s.Prepare)
		} else if n < len(p.mu.steps) && p.mu.steps[n].Prepare != nil {
			// Apply handles a command's Prepares first, so a Prepare that was queued after a
			// decision must go into a later command.
			break
		}
	}
	p.mu.ticket++
	return p.launchStepsLocked(p.takeStepsLocked(n), p.mu.ticket)
}

// takeStepsLocked removes the first n steps from the queue.
func (p *Pipeline) takeStepsLocked(n int) []Step {
	// Reserve capacity for the Prepare of a commit group.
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
			if s.Prepare.Staged == nil {
				p.env.CrossShard.Add(1)
			}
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
	for _, s := range steps {
		if s.Prepare != nil {
			s.Hold.ticket = ticket
			p.mu.held = append(p.mu.held, ticket)
		}
	}
	p.mu.nextSeq++
	p.mu.inflight = append(p.mu.inflight, b)
	if invariants.Enabled {
		p.checkLaunchLocked()
	}
	return b
}

// Hold holds the queue for a part that was prepared before the tenure began.
func (p *Pipeline) Hold(h *Hold) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.admitted++
	p.mu.ticket++
	h.ticket = p.mu.ticket
	p.mu.held = append(p.mu.held, h.ticket)
}

// Unhold releases the hold and the admission of a part whose decision has applied. The decision's
// Done calls it.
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

// maxStepBytes bounds the Prepares of one raft command.
const maxStepBytes = 1 << 20
