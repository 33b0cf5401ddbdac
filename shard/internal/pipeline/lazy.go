package pipeline

import "time"

// The commit decision of a parallel commit, and the removal of its record, are lazy steps: no
// client waits for them, so they wait for the shard's next log entry and share its Raft round trip.
// Every entry that has revisions is preceded by the queued lazy steps. Writes therefore need not
// wait until a lazy decision is applied.
//
// Until the decision is applied, the transaction's keys stay latched, and watches do not see its
// events. So a decision is sent as soon as a request waits for a latch or in Barrier, and otherwise
// after a short delay. A Raft round trip that carries only decisions would delay the next group of
// cross-shard writes. So while such groups follow each other, the decisions of shards outside the
// group wait a little longer, and are proposed at the same time as a later group.

const (
	// The decision of a parallel commit waits for the shard's next log entry. If no entry comes,
	// the decision is sent idleDecisionDelay after the last commit group has committed, or once
	// decisionGroups more groups have been proposed, and at the latest after maxDecisionDelay.
	idleDecisionDelay = 2 * time.Millisecond
	decisionGroups    = 4
	maxDecisionDelay  = 10 * time.Millisecond
	// hurriedDecisions is how many commit decisions are sent without their usual delay after a
	// request has begun to wait ([Pipeline.Hurry]). It is 2 because the request may be waiting for
	// the parallel commit that is now in flight, or for the parallel commit after that.
	hurriedDecisions = 2
)

// decisionDelay tracks the period during which the commit decisions of parallel commits are held
// back, so that they can be sent along with other log entries. GroupCommitter.mu guards it.
type decisionDelay struct {
	// pipelines lists the pipelines that have queued a commit decision that is being delayed. The
	// delay is over when the list is empty.
	pipelines []*Pipeline
	// groups counts the groups of cross-shard writes that were proposed while the commit decisions
	// were being delayed.
	groups   int
	deadline time.Time
	timer    *time.Timer
}

// Decided must be called, without any lock held, after EnqueueDecisions has queued a decision that
// has [Step.Lazy] set. It starts the timer that limits the decision's delay, and lets the queued
// writes proceed.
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

// extendDelay is called when another group of cross-shard writes is about to be proposed. It
// postpones the delayed commit decisions until their deadline. If the number of groups proposed
// during the delay has reached decisionGroups, it sends the decisions now instead.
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

// endDelayLocked makes the delayed commit decisions of all pipelines due, so that they are proposed
// together.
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

// Hurry reports that a request has begun to wait, possibly for a commit decision that is being
// delayed ([Step.Lazy]). The pipeline then sends its next decisions without delay.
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

// sendDecisions proposes the delayed steps ([Step.Lazy]) of those pipelines that still have a
// commit decision that must be sent now.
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
			// If the pipeline is backing off, or has other steps queued ahead of the decision, its
			// own goroutine sends the decision.
			p.turn.Unlock()
			continue
		}
		participants = append(participants, a)
	}
	if len(participants) > 0 {
		c.propose(participants)
	}
}

// leadingLazyLocked counts the steps at the head of the queue that may wait for the next log entry
// ([Step.Lazy]). The count includes every such step that was already queued when the pipeline was
// last found ready to request revisions (openLocked).
func (p *Pipeline) leadingLazyLocked() (n int) {
	for n < len(p.mu.steps) && p.mu.steps[n].Lazy {
		n++
	}
	return n
}

// launchLazyLocked puts the steps at the head of the queue that have [Step.Lazy] set in flight, as
// one command. It returns nil if there are none.
func (p *Pipeline) launchLazyLocked(ticket uint64) *batch {
	n := p.leadingLazyLocked()
	if n == 0 {
		return nil
	}
	return p.launchStepsLocked(p.takeStepsLocked(n), ticket)
}
