package pipeline

import "time"

// A parallel commit ends with two steps for which no client waits: logging the commit decision, and
// removing the transaction's record. These steps are lazy, which means that they wait for the
// shard's next log entry and share its Raft round trip. The queued lazy steps are proposed just
// before any entry that has revisions. So writes need not wait until a lazy decision is applied.
//
// Delaying a decision has a cost. Until it is applied, reads of the transaction's keys wait, and
// watches may not see its events. So a decision is sent as soon as a read or [Pipeline.Barrier]
// waits. Otherwise it is sent after a short delay, or with the next part if the shard is reserved.
//
// A Raft round trip that carries only decisions would delay the next group of cross-shard writes.
// So while such groups keep arriving, a shard that is not in the current group delays its decisions
// a little longer. They are then proposed at the same time as a later group.

const (
	// The commit decision of a cross-shard transaction (a parallel commit) is normally sent with
	// the shard's next log entry. If no entry comes, the decision is sent at the earliest of these
	// times:
	//   - idleDecisionDelay after the last group of cross-shard writes has committed.
	//   - When decisionGroups more groups have been proposed.
	//   - After maxDecisionDelay.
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
	groups int
	// lastGroup is the first revision of the last such group.
	lastGroup int64
	deadline  time.Time
	timer     *time.Timer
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

// extendDelay lets the delayed commit decisions of earlier cross-shard writes wait until their
// deadline, so that they can be sent along with later log entries. It is called before another
// group of cross-shard writes is proposed. Once decisionGroups groups have been proposed during the
// delay, it sends the decisions now instead.
func (c *GroupCommitter) extendDelay(group int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	d := &c.mu.delay
	if d.lastGroup == group {
		return
	}
	d.lastGroup = group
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
		if p.mu.lazyDecision && !p.mu.reserved {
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

// sendDecisions proposes the commit decisions that cannot be delayed any longer. For each pipeline
// in due that still has such a decision, it proposes the queued steps that were waiting for the
// next log entry ([Step.Lazy]).
func (c *GroupCommitter) sendDecisions(due []*Pipeline) {
	var participants []participant
	for _, p := range due {
		p.takeTurn()
		p.mu.Lock()
		a := participant{p: p}
		if p.decisionDueLocked() && !p.mu.paused {
			p.mu.ticket++
			a.batch = p.launchLazyLocked(p.mu.ticket)
		}
		p.mu.Unlock()
		if a.batch == nil {
			// Skip this pipeline. If it still has a decision to send, it is backing off or has
			// other steps queued ahead of the decision. The pipeline's own goroutine then sends the
			// decision.
			p.releaseTurn()
			continue
		}
		participants = append(participants, a)
	}
	if len(participants) > 0 {
		c.propose(participants)
	}
}

// leadingLazyLocked counts the consecutive steps at the head of the queue that may wait for the
// next log entry ([Step.Lazy]). openLocked returns true only if all queued steps are of that kind.
// So the count includes every such step that was queued when openLocked last returned true.
func (p *Pipeline) leadingLazyLocked() (n int) {
	for n < len(p.mu.steps) && p.mu.steps[n].Lazy {
		n++
	}
	return n
}

// launchLazyLocked takes the delayed transaction steps ([Step.Lazy]) from the head of the queue,
// and adds them to the batches in flight as one raft command. It returns nil if there are none.
func (p *Pipeline) launchLazyLocked(ticket uint64) *batch {
	n := p.leadingLazyLocked()
	if n == 0 {
		return nil
	}
	return p.launchStepsLocked(p.takeStepsLocked(n), ticket)
}
