package pipeline

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/kvd-io/kvd/shard/ownership"
)

// CrossWrite is an evaluated transaction that holds latches in several pipelines of one group
// commit.
//
// The committer takes the cross-shard writes whose pipelines are all open as one commit group. It
// requests their revisions while it holds the turns of these pipelines, and proposes one Prepare in
// each. Every Prepare holds its queue like any other, until its decision is queued. Package shard
// decides the outcome (type commitGroup).
//
// A waiting CrossWrite never delays single-shard writes. It delays only later cross-shard writes
// that share a pipeline with it, so that it cannot starve, and only for maxCrossWait.
type CrossWrite struct {
	// Sender is notified if the write is not staged. The write then has no revision in any log.
	Sender interface{ Abandon(error) }
	// Ctx is the client's context, and Auth the auth version that the write was checked under.
	Ctx   context.Context
	Auth  uint64
	Parts []CrossPart
	// Revision is set before Env.Stage is called.
	Revision int64

	queued time.Time
}

// CrossPart is what a CrossWrite adds to one pipeline's entry.
type CrossPart struct {
	Pipeline *Pipeline
	Bytes    int
}

// ErrNotStaged means that a CrossWrite could not be staged now. It had no effect.
var ErrNotStaged = errors.New("the shards cannot commit the transaction together now")

const (
	// MaxGroupShards limits the shards of a commit group, because each entry lists all of them.
	MaxGroupShards = 64
	// maxCrossWait limits how long a CrossWrite waits until all of its pipelines are open.
	maxCrossWait = 250 * time.Millisecond
)

// boarding is the state of a pipeline while the committer forms a commit group.
type boarding struct {
	// locked means that the committer holds the turn, and open that further writes may use the
	// pipeline.
	locked, open  bool
	writes, bytes int
	// unavailable means that the writes that need the pipeline must be abandoned.
	unavailable bool
}

// EnqueueCross adds a write to those that wait for a commit group.
func (c *GroupCommitter) EnqueueCross(w *CrossWrite) {
	w.queued = time.Now()
	for _, part := range w.Parts {
		part.Pipeline.crossWrites.Add(1)
	}
	c.arrived.Add(1)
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
			// The pipeline joins the committer when it is open again.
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
	time.AfterFunc(maxCrossWait/4, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.mu.expiring = false
		if len(c.mu.cross) > 0 {
			c.recheckLocked()
			c.expireLaterLocked()
		}
	})
}

// stageGroup forms one commit group and proposes its entries. plain is the number of single-shard
// writes that the committer has just proposed.
func (c *GroupCommitter) stageGroup(plain int) {
	group, participants := c.formGroup()
	if len(group) == 0 {
		return
	}
	c.noteRoundSize(plain + len(group))
	env := &participants[0].p.env
	ctx, end := c.begin(participants)
	grant, err := env.Sequencer.Allocate(ctx, len(group), group[0].Auth)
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
	for i, w := range group {
		w.Revision = grant.First + int64(i)
	}
	steps := env.Stage(group)
	for i := range participants {
		a := &participants[i]
		a.p.env.Observe(grant.Stamp)
		a.batch = a.p.launchStaged(steps[a.p], a.ticket)
	}
	// Do this before the proposal. Otherwise the group's own decision could be queued first, and
	// would wait too long.
	c.extendDelay()
	c.propose(participants)
}

// formGroup takes the writes that can be staged now, and abandons those that should wait no longer.
// It returns with the turns of the group's pipelines, which are marked as requesting revisions.
func (c *GroupCommitter) formGroup() (group []*CrossWrite, participants []participant) {
	c.mu.Lock()
	waiting := c.mu.cross
	c.mu.cross = nil
	c.mu.Unlock()
	var locked []*Pipeline
	var rest, dropped []*CrossWrite
	shards, now := 0, time.Now()
	for _, w := range waiting {
		fits, over, added := len(group) == 0 || w.Auth == group[0].Auth && len(group) < maxAllocate, false, 0
		for _, part := range w.Parts {
			p := part.Pipeline
			if !p.boarding.locked {
				p.beginBoarding()
				locked = append(locked, p)
			}
			fits, over = fits && p.hasRoom(part.Bytes), over || p.boarding.unavailable || p.env.Over()
			if p.boarding.writes == 0 {
				added++
			}
		}
		fits = fits && shards+added <= MaxGroupShards
		switch {
		case over || w.Ctx.Err() != nil || !fits && now.Sub(w.queued) >= maxCrossWait:
			dropped = append(dropped, w)
		case fits:
			group, shards = append(group, w), shards+added
			for _, part := range w.Parts {
				part.Pipeline.crossWrites.Add(-1)
				part.Pipeline.boarding.writes++
				part.Pipeline.boarding.bytes += part.Bytes
			}
		default:
			rest = append(rest, w)
			for _, part := range w.Parts {
				part.Pipeline.boarding.open = false
			}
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
		// Writes that only exceeded the group's limits can form another group.
		c.mu.recheck = c.mu.recheck || len(group) > 0
		c.expireLaterLocked()
		c.mu.Unlock()
	}
	for _, w := range dropped {
		w.drop()
	}
	return group, participants
}

// beginBoarding takes the turn. Single-shard writes that are ready go first: they have joined the
// committer, and would otherwise starve behind one commit group after another.
func (p *Pipeline) beginBoarding() {
	p.turn.Lock()
	unavailable := !p.env.CanStage()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ownWorkLocked() {
		// A Forget does not wake the pipeline when it is queued.
		p.Kick()
	}
	p.boarding = boarding{locked: true, open: p.env.Serves() && p.openLocked() && p.mu.absorb == nil && !p.writesReadyLocked()}
	p.boarding.unavailable = unavailable
}

func (p *Pipeline) hasRoom(bytes int) bool {
	b, l := &p.boarding, &p.env.Limits
	return b.open && (b.writes == 0 || b.writes < l.BatchWrites && b.bytes+bytes <= l.BatchBytes)
}

// beginAsking makes barriers wait for the revisions that the committer is about to request.
func (p *Pipeline) beginAsking() (ticket uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.absorb == nil {
		p.openGateLocked()
	}
	p.mu.ticket++
	p.mu.asking = p.mu.ticket
	return p.mu.ticket
}

// notStaged ends a request for revisions that failed.
func (p *Pipeline) notStaged() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.asking = 0
	p.wakeBarriersLocked()
}

// launchStaged puts a group's Prepare in flight, in one entry with the lazy steps. If the tenure
// has ended, it fails the Prepare and returns nil.
func (p *Pipeline) launchStaged(prepare Step, ticket uint64) *batch {
	p.mu.Lock()
	p.mu.asking = 0
	if p.mu.stopped || p.mu.handed {
		p.mu.Unlock()
		prepare.Done(p.env.NotOwner())
		return nil
	}
	defer p.mu.Unlock()
	// Count the part as an admitted write. Unhold releases that admission.
	p.mu.admitted++
	return p.launchStepsLocked(append(p.takeStepsLocked(p.leadingLazyLocked()), prepare), ticket)
}

// drop abandons a write that was waiting, and opens the gates that may have closed for it.
func (w *CrossWrite) drop() {
	for _, part := range w.Parts {
		p := part.Pipeline
		p.crossWrites.Add(-1)
		p.mu.Lock()
		if p.mu.absorb == nil {
			p.openGateLocked()
		}
		p.mu.Unlock()
	}
	if err := w.Ctx.Err(); err != nil {
		w.Sender.Abandon(err)
		return
	}
	w.Sender.Abandon(ErrNotStaged)
}
