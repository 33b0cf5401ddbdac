package pipeline

import (
	"slices"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Step is a step of a transaction over several shards that needs no revision: a Prepare with its
// Hold, a Decision, an Abort or a Forget.
type Step struct {
	Prepare  *kvdpb.Prepared
	Hold     *Hold
	Decision *kvdpb.TxnDecision
	Abort    *kvdpb.TxnRecord
	Forget   []byte
	// Lazy lets a Decision or Forget wait for the shard's next entry (lazy.go). A lazy Decision
	// names the Hold of its part.
	Lazy bool
	// Done is called with nil on the goroutine that applied it, or with an error if it did not get
	// into the log or that is not known.
	Done func(error)
}

// Hold is what a Prepare has on the queue until Unhold.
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

// EnqueueStep gives a step its turn: behind what has asked for a revision, ahead
// of what has not.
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

// EnqueueDecisions gives the decisions of prepared parts their turn, all of them
// or none. They are as many as there are parts at most, which are bounded, and
// what is full gets empty by them: only a pipeline that has stopped refuses them.
// After a lazy decision, the caller must call Decided.
func (p *Pipeline) EnqueueDecisions(due []Step) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.stopped {
		// The caller holds a lock that their Done takes.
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

// launchSteps puts the steps that wait in flight as one command, the next of the
// epoch's sequence. It returns nil where there are none.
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
			// Apply takes prepares first: one that comes after a decision of its own
			// queue is a later command's.
			break
		}
	}
	p.mu.ticket++
	return p.launchStepsLocked(p.takeStepsLocked(n), p.mu.ticket)
}

// takeStepsLocked removes the first n steps from the queue.
func (p *Pipeline) takeStepsLocked(n int) []Step {
	// One more has room, for the Prepare of a commit group.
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

// Hold counts in a part that was prepared before the tenure began.
func (p *Pipeline) Hold(h *Hold) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.admitted++
	p.mu.ticket++
	h.ticket = p.mu.ticket
	p.mu.held = append(p.mu.held, h.ticket)
}

// Unhold counts out a part whose decision has applied. The decision's Done calls it.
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

// stepsApplied takes in that a command with steps applied. It runs on the apply
// goroutine.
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
