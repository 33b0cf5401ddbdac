package multiraft

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4"

	"github.com/kvd-io/kvd/internal/invariants"
)

// proposeTimeout is the time after which a proposal fails if it was lost in a leader change.
// Callers should not wait that long. They should react to the LeaderEvent, which arrives much
// earlier.
const proposeTimeout = 30 * time.Second

// OutcomeKind classifies the result of a proposal.
type OutcomeKind uint8

const (
	// Applied means that the local state machine has applied the command.
	Applied OutcomeKind = iota + 1
	// NotAppended means that the command is in no log and never will be.
	NotAppended
	// Unknown means that the command may or may not be applied, now or later.
	Unknown
)

func (k OutcomeKind) String() string {
	switch k {
	case Applied:
		return "applied"
	case NotAppended:
		return "not appended"
	case Unknown:
		return "unknown"
	}
	return fmt.Sprintf("outcome-%d", uint8(k))
}

// Outcome is the result of a proposal. Result and Data are the values that Apply set. Err is nil if
// the command was applied.
type Outcome struct {
	Kind   OutcomeKind
	Result uint64
	Data   []byte
	Err    error
}

// Signal is the raw result on a Proposal's channel. Pass it to Proposal.Outcome. Exposing
// Dragonboat's channel avoids a goroutine that would translate results.
type Signal = dragonboat.RequestResult

// Proposal is a proposal in progress. It belongs to one goroutine at a time, and must not be used
// after Outcome or Wait, which return its state to a pool in Dragonboat. A caller that no longer
// needs the outcome may drop the Proposal.
type Proposal struct {
	rs *dragonboat.RequestState
	r  *replica
	// began is the host's uptime when the command was proposed.
	began time.Duration
	// released is set once Outcome or Wait has returned the Proposal's result, so that an assertion
	// can catch any later use. It is nil unless assertions are enabled.
	released *bool
}

func (p Proposal) checkNotReleased() {
	if invariants.Enabled {
		invariants.Assert(!*p.released, "multiraft: a proposal is used after its outcome")
	}
}

// Done returns the channel that delivers the proposal's result, as exactly one Signal. The channel
// delivers nothing if Outcome or Wait has already taken the result.
func (p Proposal) Done() <-chan Signal {
	p.checkNotReleased()
	return p.rs.AppliedC()
}

// Outcome translates the Signal that was received from Done, and ends the use of the Proposal.
func (p Proposal) Outcome(s Signal) Outcome {
	o := outcome(&s)
	if invariants.Enabled {
		p.checkNotReleased()
		*p.released = true
	}
	p.rs.Release()
	if o.Kind == Applied && p.r.failed.Load() {
		// A replica whose state machine has failed skips entries, so the command may not have been
		// applied here.
		o = Outcome{Kind: Unknown, Err: ErrFailed}
	}
	p.r.host.counters.settle(p.began, o.Kind)
	return o
}

// Wait waits for the outcome. When ctx ends first the outcome is Unknown.
func (p Proposal) Wait(ctx context.Context) Outcome {
	select {
	case s := <-p.Done():
		return p.Outcome(s)
	case <-ctx.Done():
		p.r.host.counters.settle(p.began, Unknown)
		return Outcome{Kind: Unknown, Err: ctx.Err()}
	}
}

func outcome(s *Signal) Outcome {
	switch {
	case s.Completed():
		r := s.GetResult()
		return Outcome{Kind: Applied, Result: r.Value, Data: r.Data}
	case s.Dropped():
		// Raft dropped the proposal because there was no leader, or a leadership transfer was in
		// progress.
		return Outcome{Kind: NotAppended, Err: ErrNotReady}
	case s.Terminated():
		return Outcome{Kind: Unknown, Err: ErrStopped}
	case s.Aborted():
		return Outcome{Kind: Unknown, Err: ErrAborted}
	case s.Rejected():
		return Outcome{Kind: Unknown, Err: ErrRejected}
	}
	return Outcome{Kind: Unknown, Err: ErrTimeout}
}

// Propose appends a command to the shard's log if the local replica is the Raft leader. It returns
// without waiting for the outcome. Every error means that the command was not appended. The caller
// may reuse cmd. Proposals from one goroutine keep their order.
//
// If the replica loses leadership during the call, it forwards the command to the new leader. The
// outcome may then stay unknown for a long time. A command must therefore be harmless if it is
// applied late.
func (h *Host) Propose(shard uint64, cmd []byte) (Proposal, error) {
	r := h.replica(shard)
	if r == nil {
		return Proposal{}, ErrNotFound
	}
	if !r.leading.Load() {
		return Proposal{}, ErrNotLeader
	}
	if len(cmd) == 0 || len(cmd) > MaxCommand {
		return Proposal{}, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(cmd))
	}
	if err := h.enter(); err != nil {
		return Proposal{}, err
	}
	rs, err := submit(r, growProposals, func() (*dragonboat.RequestState, error) {
		return h.nh.Propose(r.session, cmd, proposeTimeout)
	})
	h.leave()
	if err != nil {
		h.counters.failed.Add(1)
		return Proposal{}, translate(err)
	}
	h.counters.proposed.Add(1)
	return r.newProposal(rs), nil
}

// newProposal wraps a request that Dragonboat has accepted, and counts it as pending.
func (r *replica) newProposal(rs *dragonboat.RequestState) Proposal {
	p := Proposal{rs: rs, r: r, began: r.host.uptime()}
	r.host.counters.pending.add(p.began)
	if invariants.Enabled {
		p.released = new(bool)
	}
	return p
}

// defaultTimeout applies to calls whose context has no deadline.
const defaultTimeout = 10 * time.Second

func withDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, defaultTimeout)
}

// timeout converts a context's deadline into a timeout for Dragonboat. Dragonboat counts whole
// ticks and rejects a timeout of zero, so the result includes three extra ticks. The timeout thus
// never expires before the context.
func (h *Host) timeout(ctx context.Context) time.Duration {
	deadline, _ := ctx.Deadline()
	return max(time.Until(deadline), 0) + 3*h.cfg.tick()
}

func ctxError(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%w: %w", ErrTimeout, ctx.Err())
	}
	return ctx.Err()
}

// ProposeAfter is like Propose, but guarantees that cmd enters a log only if all commands in the
// argument first precede it there, in their given order. Separate calls of Propose do not guarantee
// that, because Raft may drop one proposal and accept the next. The commands in first may be
// appended even if cmd is not, and their outcomes are not reported.
func (h *Host) ProposeAfter(shard uint64, first [][]byte, cmd []byte) (Proposal, error) {
	r := h.replica(shard)
	if r == nil {
		return Proposal{}, ErrNotFound
	}
	in := r.inside.Load()
	if in == nil || !r.leading.Load() {
		return Proposal{}, ErrNotLeader
	}
	cmds := append(first[:len(first):len(first)], cmd)
	for _, c := range cmds {
		if len(c) == 0 || len(c) > MaxCommand {
			return Proposal{}, fmt.Errorf("%w: %d bytes", ErrTooLarge, len(c))
		}
	}
	if err := h.enter(); err != nil {
		return Proposal{}, err
	}
	var last *dragonboat.RequestState
	var err error
	in.BetweenSteps(func() {
		for _, c := range cmds {
			last, err = submit(r, growProposals, func() (*dragonboat.RequestState, error) { return h.nh.Propose(r.session, c, proposeTimeout) })
			if err != nil {
				return
			}
			h.counters.proposed.Add(1)
		}
	})
	h.leave()
	if err != nil {
		h.counters.failed.Add(1)
		return Proposal{}, translate(err)
	}
	return r.newProposal(last), nil
}

// pendingProposals counts the proposals that are waiting for their outcome.
//
// Only the caller receives a proposal's outcome, and a caller may drop its Proposal, for example
// when its context ends. Proposals are therefore counted by the second in which they began, and
// each count expires after proposeTimeout, like the proposals themselves.
//
// All times are durations since the start of the host.
type pendingProposals struct {
	mu struct {
		sync.Mutex
		ring [proposeTimeout / time.Second]pendingSecond
	}
}

type pendingSecond struct {
	start time.Duration
	count uint64
}

func (p *pendingProposals) secondLocked(at time.Duration) *pendingSecond {
	return &p.mu.ring[at%proposeTimeout/time.Second]
}

func (p *pendingProposals) add(began time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch s, start := p.secondLocked(began), began.Truncate(time.Second); {
	case start > s.start:
		*s = pendingSecond{start: start, count: 1}
	case start == s.start:
		s.count++
	}
}

// remove undoes the call of add with the same argument, unless its count has expired.
func (p *pendingProposals) remove(began time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if s := p.secondLocked(began); s.start == began.Truncate(time.Second) && s.count > 0 {
		s.count--
	}
}

func (p *pendingProposals) count(now time.Duration) (n uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.mu.ring {
		if now-s.start < proposeTimeout {
			n += s.count
		}
	}
	return n
}
