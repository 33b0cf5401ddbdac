package pipeline

import "time"

// The decision of a parallel commit, and the removal of its record, are lazy steps: no client waits
// for them, so they wait for the shard's next entry and share its round of Raft. Every entry that
// has revisions takes the lazy steps along, ahead of its own writes. Writes therefore need not wait
// until a lazy decision is applied.
//
// The part's keys stay latched until then, and watches do not see its events. So a decision is sent
// as soon as a request waits for a latch or a barrier, and otherwise after a short delay. A round
// for decisions alone would hold up the next commit group. While groups follow each other, the
// decisions of other shards therefore wait a little longer and leave together with a group.

const (
	// Lazy decisions are sent idleDecisionDelay after the last group has committed, or with the
	// decisionGroups-th later group, and at the latest after maxDecisionDelay.
	idleDecisionDelay = 2 * time.Millisecond
	decisionGroups    = 4
	maxDecisionDelay  = 10 * time.Millisecond
	// hurriedDecisions is how many decisions Hurry affects. A request can wait for the group that
	// is in flight, or for the next group.
	hurriedDecisions = 2
)

// decisionDelay is the time during which a group commit's lazy decisions wait. GroupCommitter.mu
// guards it.
type decisionDelay struct {
	// pipelines got a lazy decision during the delay. The delay runs while there are any.
	pipelines []*Pipeline
	// groups counts the commit groups that were staged during the delay.
	groups   int
	deadline time.Time
	timer    *time.Timer
}

// Decided continues after EnqueueDecisions has queued a lazy decision. The caller holds no lock.
func (p *Pipeline) Decided() {
	c := p.env.GroupCommitter
	c.mu.Lock()
	d := &c.mu.delay
	if len(d.pipelines) == 0 {
		d.groups, d.deadline = 0, time.Now().Add(maxDecisionDelay)
	}
	if !p.delays {
		p.delays, d.pipelines = true, append(d.pipelines, p)
	}
	if wait := min(idleDecisionDelay, time.Until(d.deadline)); d.timer == nil {
		d.timer = time.AfterFunc(wait, c.endDelay)
	} else {
		d.timer.Reset(wait)
	}
	c.mu.Unlock()
	p.advance()
}

// extendDelay is called when a commit group has been launched.
func (c *GroupCommitter) extendDelay() {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := &c.mu.delay
	if d.groups++; d.groups >= decisionGroups {
		c.endDelayLocked()
	} else if len(d.pipelines) > 0 {
		d.timer.Reset(time.Until(d.deadline))
	}
}

func (c *GroupCommitter) endDelay() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.endDelayLocked()
}

// endDelayLocked makes all lazy decisions due, so that they share one round.
func (c *GroupCommitter) endDelayLocked() {
	for _, p := range c.mu.delay.pipelines {
		p.delays = false
		p.mu.Lock()
		if p.mu.lazyDecision {
			p.mu.eager = max(p.mu.eager, 1)
			c.joinLocked(p)
		}
		p.mu.Unlock()
	}
	c.mu.delay.pipelines = nil
}

// Hurry reports that a request has begun to wait, possibly for a lazy decision.
func (p *Pipeline) Hurry() {
	p.mu.Lock()
	p.mu.eager = hurriedDecisions
	due := p.decisionDueLocked()
	p.mu.Unlock()
	if due {
		p.env.GroupCommitter.join(p)
	}
}

func (p *Pipeline) decisionDueLocked() bool { return p.mu.lazyDecision && p.mu.eager > 0 }

// sendDecisions proposes the lazy steps of pipelines whose decisions are still due.
func (c *GroupCommitter) sendDecisions(due []*Pipeline) {
	var participants []participant
	for _, p := range due {
		p.turn.Lock()
		p.mu.Lock()
		a := participant{p: p}
		if p.decisionDueLocked() && !p.mu.paused {
			p.mu.ticket++
			a.batch = p.launchLazyLocked(p.mu.ticket)
		}
		p.mu.Unlock()
		if a.batch == nil {
			// A paused pipeline, or one with other steps ahead, sends them on its own goroutine.
			p.turn.Unlock()
			continue
		}
		participants = append(participants, a)
	}
	if len(participants) > 0 {
		c.propose(participants)
	}
}

// leadingLazyLocked counts the lazy steps at the head of the queue. These are all lazy steps that
// were queued when the pipeline was last found open.
func (p *Pipeline) leadingLazyLocked() (n int) {
	for n < len(p.mu.steps) && p.mu.steps[n].Lazy {
		n++
	}
	return n
}

// launchLazyLocked puts the leading lazy steps in flight. It returns nil if there are none.
func (p *Pipeline) launchLazyLocked(ticket uint64) *batch {
	n := p.leadingLazyLocked()
	if n == 0 {
		return nil
	}
	return p.launchStepsLocked(p.takeStepsLocked(n), ticket)
}
