package sequencer

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Position is the state of a replica of the placement group on which votes depend.
type Position struct {
	// Term is at least the term of every Raft vote that the replica has sent. Zero means unknown.
	Term uint64
	// Change is the index of the last membership change that the replica has appended.
	Change uint64
}

// Proof is the result of a ReadIndex at the sequencer: this process owned Epoch and led the group
// at Position, with no membership change pending. Others are the members with the other voters.
type Proof struct {
	Position
	Epoch  uint64
	Others []uint64
}

// needed returns how many of the other voters complete a quorum.
func (p *Proof) needed() int { return (len(p.Others) + 1) / 2 }

// Votes confirms requests at the sequencer's member without a ReadIndex. The package comment has
// the rules. Its methods return the epoch in which a request is confirmed, or zero if it is not.
type Votes struct {
	Incarnation uint64
	// Position returns the local replica's position. Neither it nor Send may block.
	Position func() Position
	Send     func(to uint64, frame []byte) error
	// Timeout limits a round.
	Timeout time.Duration
	Stats   *Counters

	// proof changes only while mu is locked. All rounds belong to the current proof.
	proof atomic.Pointer[Proof]
	mu    struct {
		sync.Mutex
		rounds[func(epoch uint64)]
		// voted holds the newest round in which each of Proof.Others has voted.
		voted []uint64
		// waiting is shared by the callers of Await whose round has not begun.
		waiting *confirmation
	}
}

// confirmation is the result of a round. epoch is valid once done is closed.
type confirmation struct {
	epoch uint64
	done  chan struct{}
}

// Prove replaces the proof, and fails the rounds in flight. After Prove(nil), nothing is confirmed.
func (v *Votes) Prove(p *Proof) {
	v.mu.Lock()
	v.replaceAndUnlock(p)
}

func (v *Votes) replaceAndUnlock(p *Proof) {
	v.proof.Store(p)
	failed := v.mu.abort()
	v.mu.waiting = nil
	if p != nil {
		v.mu.voted = make([]uint64, len(p.Others))
	}
	v.mu.Unlock()
	if len(failed) > 0 {
		v.Stats.ConfirmationFailures.Add(1)
	}
	for _, done := range failed {
		done(0)
	}
}

// valid returns the proof, unless the local term or the membership has changed since. A result
// other than nil is therefore also this member's own vote.
func (v *Votes) valid() *Proof {
	if p := v.proof.Load(); p != nil && p.Position == v.Position() {
		return p
	}
	return nil
}

// Epoch returns the epoch in which votes can confirm requests now, or zero.
func (v *Votes) Epoch() uint64 {
	if p := v.valid(); p != nil {
		return p.Epoch
	}
	return 0
}

// Voted confirms a request if this member's vote and that of its sender are a quorum. Both
// arguments are zero for a request without a vote.
func (v *Votes) Voted(member, term uint64) (epoch uint64) {
	p := v.valid()
	if p != nil && (p.needed() == 0 || p.needed() == 1 && term == p.Term && slices.Contains(p.Others, member)) {
		return p.Epoch
	}
	return 0
}

// Collect confirms a request with a round of votes. It calls done once, possibly before it returns.
// done must not block.
func (v *Votes) Collect(done func(epoch uint64)) {
	if epoch, immediate := v.join(func() { v.mu.queue = append(v.mu.queue, done) }); immediate {
		done(epoch)
	}
}

// Await is like Collect, but waits for the result.
func (v *Votes) Await(ctx context.Context) (epoch uint64) {
	var c *confirmation
	epoch, immediate := v.join(func() {
		if v.mu.waiting == nil {
			shared := &confirmation{done: make(chan struct{})}
			v.mu.waiting = shared
			v.mu.queue = append(v.mu.queue, func(epoch uint64) {
				shared.epoch = epoch
				close(shared.done)
			})
		}
		c = v.mu.waiting
	})
	if immediate {
		return epoch
	}
	select {
	case <-c.done:
		return c.epoch
	case <-ctx.Done():
		return 0
	}
}

// join calls enqueue under the lock to add a caller to the next round, unless the result is
// immediate.
func (v *Votes) join(enqueue func()) (epoch uint64, immediate bool) {
	p := v.valid()
	if p == nil {
		return 0, true
	} else if p.needed() == 0 {
		return p.Epoch, true
	}
	v.mu.Lock()
	if v.proof.Load() != p || len(v.mu.queue) >= maxWaiting {
		v.mu.Unlock()
		return 0, true
	}
	first := len(v.mu.queue) == 0
	enqueue()
	v.mu.Unlock()
	if first {
		v.advance()
	}
	return 0, false
}

// advance begins the next round if it is due. If the oldest round has timed out, it drops the
// proof.
func (v *Votes) advance() {
	now := time.Now()
	v.mu.Lock()
	if v.mu.overdue(now, v.Timeout) {
		v.replaceAndUnlock(nil)
		return
	}
	var voters []uint64
	if v.mu.begin(now) != nil {
		voters, v.mu.waiting = v.proof.Load().Others, nil
	}
	if v.mu.timer == nil {
		v.mu.timer = NewTimer(v.advance)
	}
	v.mu.arm(now, v.Timeout)
	request := Vote{Incarnation: v.Incarnation, Round: v.mu.count}
	v.mu.Unlock()
	for _, member := range voters {
		// The other voters may be enough, and otherwise the round times out.
		_ = v.Send(member, AppendVote(nil, FrameVoteRequest, request))
	}
}

// Count processes a member's vote in a round.
func (v *Votes) Count(member uint64, vote Vote) {
	v.mu.Lock()
	p := v.proof.Load()
	if p != nil && vote.Term > p.Term {
		v.replaceAndUnlock(nil)
		return
	}
	var confirmed []func(uint64)
	if p != nil && vote.Term == p.Term && vote.Incarnation == v.Incarnation && v.mu.running(vote.Round) {
		if i := slices.Index(p.Others, member); i >= 0 {
			v.mu.voted[i] = max(v.mu.voted[i], vote.Round)
			newest := slices.Sorted(slices.Values(v.mu.voted))
			confirmed = v.mu.finish(newest[len(newest)-p.needed()], time.Now())
		}
	}
	v.mu.Unlock()
	if confirmed == nil {
		return
	}
	v.Stats.Confirmations.Add(1)
	v.advance()
	for _, done := range confirmed {
		done(p.Epoch)
	}
}
