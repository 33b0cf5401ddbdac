package pipeline

import (
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/shard/ownership"
)

// CrossWrite is an evaluated cross-shard transaction that holds latches in several shards. The
// pipelines of these shards share one [GroupCommitter].
//
// The committer groups the cross-shard writes whose pipelines are all ready to request revisions.
// It locks each of these pipelines (the mutex Pipeline.turn), requests the revisions, and proposes
// one Prepare in each pipeline. That Prepare blocks the shard's queued writes until the group's
// commit or abort decision is queued. The type commitGroup in package shard makes that decision.
//
// A waiting CrossWrite never delays single-shard writes. It does delay later cross-shard
// transactions that need one of its pipelines, so that they cannot starve it. It waits until its
// clients give up or one of its shards becomes unavailable. There is no other time limit, because
// the alternative is the anchor commit, which would add work to a member that is already slow.
type CrossWrite struct {
	Sender interface {
		// Canceled returns an error if no client waits for the write any longer.
		Canceled() error
		// Abandon is called if the write is dropped before it is proposed. The write then has no
		// revision in any log.
		Abandon(error)
	}
	// Auth is the auth version that the write was checked under.
	Auth  uint64
	Parts []CrossPart
	// Revisions is how many consecutive revisions the write needs. It is above 1 if conflicting
	// requests were combined. Revision is the first of them, and is set before Env.Stage is called.
	Revisions int
	Revision  int64

	queued time.Time
	// overdue is set while the write counts in Pipeline.overdueWrites.
	overdue bool
	// suspended is set once a shard of the write has stalled, and resumed once that stall is over.
	suspended, resumed bool
}

// CrossPart describes a [CrossWrite] in one of its shards. It holds the shard's pipeline, and the
// number of requests and bytes that the write adds to the shard's log entry.
type CrossPart struct {
	Pipeline      *Pipeline
	Writes, Bytes int
}

// ErrNotStaged means that the shards of a [CrossWrite] could not prepare it together now. The write
// had no effect.
var ErrNotStaged = errors.New("the shards cannot commit the transaction together now")

const (
	// MaxGroupShards limits the number of shards in one parallel commit, because the log entry in
	// each shard lists all of them.
	MaxGroupShards = 64
	// crossCheckInterval is how often the committer looks for waiting cross-shard writes that are
	// canceled or overdue, or have an unavailable shard.
	crossCheckInterval = 50 * time.Millisecond
	// A shard is stalled once the same prepared transaction has blocked it for stalledAfter.
	stalledAfter = time.Second
)

// boarding is a pipeline's temporary state while the committer selects the cross-shard writes for
// the next parallel commit (see formGroup).
type boarding struct {
	// locked is set while the committer has locked this pipeline's mutex Pipeline.turn. open is set
	// if more cross-shard writes that use this pipeline may join the group that is being formed.
	locked, open  bool
	writes, bytes int
	// unavailable is set if the shard cannot take part in a cross-shard commit now. The waiting
	// cross-shard writes that use this pipeline must then fail.
	unavailable bool
	stalled     bool
}

// EnqueueCross queues a cross-shard write, which the committer will commit in a group with other
// such writes.
func (c *GroupCommitter) EnqueueCross(w *CrossWrite) {
	w.queued = time.Now()
	for _, part := range w.Parts {
		part.Pipeline.crossWrites.Add(1)
	}
	c.arrived.Add(int64(w.Revisions))
	c.mu.Lock()
	c.mu.cross = append(c.mu.cross, w)
	c.expireLaterLocked()
	c.mu.Unlock()
	for _, part := range w.Parts {
		p := part.Pipeline
		p.mu.Lock()
		held := p.heldLocked() && !p.mu.stopped
		p.mu.Unlock()
		if held {
			// This pipeline is blocked by an undecided transaction. It wakes the committer itself
			// once it is unblocked.
			return
		}
	}
	c.mu.Lock()
	c.recheckLocked()
	c.mu.Unlock()
}

func (c *GroupCommitter) recheckLocked() {
	c.mu.recheck = true
	c.startLocked()
}

// expireLaterLocked makes the committer check the waiting writes periodically, while there are any.
func (c *GroupCommitter) expireLaterLocked() {
	if c.mu.expiring || len(c.mu.cross) == 0 {
		return
	}
	c.mu.expiring = true
	time.AfterFunc(crossCheckInterval, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.expiring = false
		if len(c.mu.cross) > 0 {
			c.recheckLocked()
			c.expireLaterLocked()
		}
	})
}

// stageGroup selects a group of waiting cross-shard writes, gets their revisions, and proposes a
// Prepare in each of their shards. plain is the number of single-shard writes that the committer
// has just proposed.
func (c *GroupCommitter) stageGroup(plain int) {
	group, participants := c.formGroup()
	if len(group) == 0 {
		return
	}
	revisions := 0
	for _, w := range group {
		revisions += w.Revisions
	}
	c.noteRoundSize(plain + revisions)
	env := &participants[0].p.env
	ctx, end := c.begin(participants)
	grant, err := env.Sequencer.Allocate(ctx, revisions, group[0].Auth)
	end()
	if err != nil {
		if !errors.Is(err, ownership.ErrOldAuth) {
			err = ErrNotStaged
		}
		for _, a := range participants {
			a.p.notStaged()
		}
		c.propose(participants)
		for _, w := range group {
			w.Sender.Abandon(err)
		}
		return
	}
	for _, w := range group {
		w.Revision = grant.First
		grant.First += int64(w.Revisions)
	}
	steps := env.Stage(group)
	for i := range participants {
		a := &participants[i]
		a.p.env.Observe(grant.Stamp)
		a.batch = a.p.launchStaged(steps[a.p], a.ticket)
	}
	// Extend the delay of the earlier groups' commit decisions before this group is proposed. Once
	// it is proposed, this group may commit and queue its own decision at any moment. extendDelay
	// would then delay that decision too.
	c.extendDelay()
	c.propose(participants)
}

// formGroup selects the waiting cross-shard writes that can be proposed together now. It fails the
// writes that should not wait any longer. On return, the pipeline of each participating shard is
// locked (the mutex Pipeline.turn) and marked as requesting revisions.
func (c *GroupCommitter) formGroup() (group []*CrossWrite, participants []participant) {
	c.mu.Lock()
	waiting := c.mu.cross
	c.mu.cross = nil
	c.mu.Unlock()
	var locked []*Pipeline
	var rest, dropped []*CrossWrite
	shards, revisions, now := 0, 0, time.Now()
	for _, w := range waiting {
		fits, over, added := len(group) == 0 || w.Auth == group[0].Auth && revisions+w.Revisions <= maxAllocate, false, 0
		for _, part := range w.Parts {
			p := part.Pipeline
			if !p.boarding.locked {
				p.beginBoarding(now)
				locked = append(locked, p)
			}
			fits, over = fits && p.hasRoom(part.Bytes), over || p.boarding.unavailable
			if p.boarding.writes == 0 {
				added++
			}
		}
		fits = fits && shards+added <= MaxGroupShards
		switch {
		case over || w.Sender.Canceled() != nil:
			dropped = append(dropped, w)
		case fits:
			group, shards, revisions = append(group, w), shards+added, revisions+w.Revisions
			w.stopWaiting()
			for _, part := range w.Parts {
				part.Pipeline.boarding.writes += part.Writes
				part.Pipeline.boarding.bytes += part.Bytes
			}
		default:
			rest = append(rest, w)
			w.keepWaiting(now)
		}
	}
	for _, p := range locked {
		if p.boarding.writes > 0 {
			p.env.CrossShard.Add(int64(p.boarding.writes))
			participants = append(participants, participant{p: p, ticket: p.beginAsking()})
		} else {
			p.turn.Unlock()
		}
		p.boarding = boarding{}
	}
	if len(rest) > 0 {
		c.mu.Lock()
		c.mu.cross = slices.Insert(c.mu.cross, 0, rest...)
		// If a group was formed, check the remaining writes again. Some may have been left out only
		// because the group was full.
		c.mu.recheck = c.mu.recheck || len(group) > 0
		c.expireLaterLocked()
		c.mu.Unlock()
	}
	for _, w := range dropped {
		w.drop()
	}
	return group, participants
}

// keepWaiting reserves the pipelines of a write that cannot join the group that is being formed.
//
// While one of its shards is stalled, the write is suspended and reserves nothing. Otherwise the
// stall would spread through the waiting writes to all shards of the member. A write is suspended
// only once, so that it cannot starve if all commits are slow.
func (w *CrossWrite) keepWaiting(now time.Time) {
	if !w.resumed && slices.ContainsFunc(w.Parts, func(part CrossPart) bool { return part.Pipeline.boarding.stalled }) {
		w.suspended = true
		if w.overdue {
			w.setOverdue(false)
			w.openGates()
		}
		return
	}
	w.resumed = w.suspended
	w.setOverdue(now.Sub(w.queued) >= gateAfter)
	for _, part := range w.Parts {
		part.Pipeline.boarding.open = false
	}
}

func (w *CrossWrite) setOverdue(overdue bool) {
	if w.overdue == overdue {
		return
	}
	w.overdue = overdue
	for _, part := range w.Parts {
		if overdue {
			part.Pipeline.overdueWrites.Add(1)
		} else {
			part.Pipeline.overdueWrites.Add(-1)
		}
	}
}

// stopWaiting removes the write from its pipelines' counts. The caller must then open their gates.
func (w *CrossWrite) stopWaiting() {
	w.setOverdue(false)
	for _, part := range w.Parts {
		part.Pipeline.crossWrites.Add(-1)
	}
}

// beginBoarding locks the mutex p.turn, and records whether the pipeline can join the next group of
// cross-shard writes. If single-shard writes are ready too, the two kinds take turns, so that
// neither can starve the other.
func (p *Pipeline) beginBoarding(now time.Time) {
	p.turn.Lock()
	unavailable := !p.env.Serves() || !p.env.CanStage()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ownWorkLocked() {
		// Wake the pipeline, because queuing the removal of a transaction record (Forget) does not
		// wake it.
		p.Kick()
	}
	yields := p.mu.stagedLast && p.writesReadyLocked()
	p.boarding = boarding{locked: true, open: p.openLocked() && p.mu.absorb == nil && !yields, unavailable: unavailable || p.mu.stopped}
	if p.heldLocked() {
		if p.oldestHold != p.mu.held[0] {
			p.oldestHold, p.oldestHoldSeen = p.mu.held[0], now
		}
		p.boarding.stalled = now.Sub(p.oldestHoldSeen) >= stalledAfter
	}
}

func (p *Pipeline) hasRoom(bytes int) bool {
	b, l := &p.boarding, &p.env.Limits
	return b.open && (b.writes == 0 || b.writes < l.BatchWrites && b.bytes+bytes <= l.BatchBytes)
}

// beginAsking records that the committer is about to request revisions for this pipeline, so that
// [Pipeline.Barrier] waits for those writes. It returns the number (ticket) of the new batch.
func (p *Pipeline) beginAsking() (ticket uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.absorb == nil {
		p.openGateLocked()
	}
	p.mu.ticket++
	p.mu.asking, p.mu.stagedLast = p.mu.ticket, true
	return p.mu.ticket
}

// notStaged is called when the request for the revisions of cross-shard writes has failed. It marks
// the pipeline as no longer requesting revisions, and wakes the [Pipeline.Barrier] calls that
// waited for those writes.
func (p *Pipeline) notStaged() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.asking = 0
	p.wakeBarriersLocked()
}

// launchStaged adds the Prepare of a parallel commit to the batches in flight. The same log entry
// carries the queued steps that were waiting for the next entry ([Step.Lazy]). If this replica's
// ownership has ended, launchStaged fails the Prepare and returns nil.
func (p *Pipeline) launchStaged(prepare Step, ticket uint64) *batch {
	p.mu.Lock()
	p.mu.asking = 0
	if p.mu.stopped || p.mu.handed {
		p.mu.Unlock()
		prepare.Done(p.env.NotOwner())
		return nil
	}
	defer p.mu.Unlock()
	// Count the Prepare against the admission limit, like a write. Unhold undoes that.
	p.mu.admitted++
	return p.launchStepsLocked(append(p.takeStepsLocked(p.leadingLazyLocked()), prepare), ticket)
}

// drop fails a cross-shard write that was waiting to be proposed. [Pipeline.Gate] may have delayed
// new transactions in favor of this write, so drop also lets those transactions proceed.
func (w *CrossWrite) drop() {
	w.stopWaiting()
	w.openGates()
	if err := w.Sender.Canceled(); err != nil {
		w.Sender.Abandon(err)
		return
	}
	w.Sender.Abandon(ErrNotStaged)
}

func (w *CrossWrite) openGates() {
	for _, part := range w.Parts {
		p := part.Pipeline
		p.mu.Lock()
		if p.mu.absorb == nil {
			p.openGateLocked()
		}
		p.mu.Unlock()
	}
}
