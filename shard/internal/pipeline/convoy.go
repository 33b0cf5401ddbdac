package pipeline

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/process"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Convoy takes the writes of all shards of a member into their logs together.
//
// An entry costs little by itself. What costs is what comes with it: a question to the sequencer,
// wake-ups of raft's workers on three members, a sync of the log, and writes to the connections.
// All of that serves any number of shards as well as one, provided that they come at the same
// moment. So pipelines do not ask and propose each on a goroutine of its own: whoever has writes to
// send joins the convoy, which asks for the revisions of all of them at once and proposes one entry
// after the other. What left together is stepped, synced, sent, acknowledged and applied together,
// and so comes back together for the next time.
//
// Nobody waits for anybody: the convoy leaves as soon as there is somebody, with all that have come
// by then. Those that come while it asks the sequencer are the next one. But where processors are
// short, whoever is ready to run goes first while fewer writes have come than usual (yield).
//
// # Invariants
//
//   - A pipeline's turn is held from the moment its writes leave the queue until they are proposed.
//     So revisions, sequence and log order are the same order.
//   - A tenure that ends is waited for by nobody: the question that it has part in is given up, and
//     the others ask again. Revisions may be lost by that, as with any lost owner.
//   - What became of proposals is looked at every now and then (look): those that applied are told
//     by the apply, so only the rare others wait for it.
type Convoy struct {
	// arrived counts the writes that came since the last convoy left. usual is how many one has
	// taken along lately; only the goroutine that leaves uses it.
	arrived atomic.Int64
	usual   int64

	mu struct {
		sync.Mutex
		// waiting have writes to send; leaving is true while a goroutine sees to them.
		waiting []*Pipeline
		leaving bool
		// cross are the cross-shard writes that wait, in the order of their arrival. recheck makes
		// the goroutine look at them even if no pipeline waits. expiring is true while a timer runs
		// for them.
		cross             []*CrossWrite
		recheck, expiring bool
		delay             decisionDelay
		// giveUp ends the question that is under way for those whose asks is true; nil if none is.
		giveUp context.CancelFunc
		// proposed have proposals of which nobody has seen the outcome; looking is true while a
		// timer runs for them.
		proposed []*Pipeline
		looking  bool
	}
}

const (
	// yields bounds how often a convoy lets others run before it leaves. Three are better than one,
	// and as good as ten, with 100 clients on 8 shards and three members.
	yields = 3
	// lookEvery is how often the outcomes of proposals are looked at.
	lookEvery = 20 * time.Millisecond
)

// aboard is what a pipeline has in a convoy.
type aboard struct {
	p      *Pipeline
	writes []*Write
	ticket uint64
	batch  *batch
}

// join has the writes of a pipeline taken along.
func (c *Convoy) join(p *Pipeline) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.joinLocked(p)
}

func (c *Convoy) joinLocked(p *Pipeline) {
	if !p.joined {
		p.joined = true
		c.mu.waiting = append(c.mu.waiting, p)
		c.startLocked()
	}
}

// startLocked starts the convoy's goroutine unless it is running.
func (c *Convoy) startLocked() {
	if !c.mu.leaving {
		c.mu.leaving = true
		go c.run()
	}
}

// run takes along who waits, until nobody does.
func (c *Convoy) run() {
	var all []*Pipeline
	var riders []aboard
	for {
		c.yield()
		c.mu.Lock()
		all, c.mu.waiting = c.mu.waiting, all[:0]
		for _, p := range all {
			p.joined = false
		}
		leaving, cross := len(all) > 0 || c.mu.recheck, len(c.mu.cross) > 0
		c.mu.leaving, c.mu.recheck = leaving, false
		c.mu.Unlock()
		if !leaving {
			return
		}
		riders = c.leave(all, riders[:0], cross)
		clear(riders)
		clear(all)
	}
}

// yield lets others run while fewer writes have come than a convoy usually takes along: the clients
// of the last one were just answered and are about to send more. Those others are this process's
// goroutines and, on a machine that is shared, clients and other members. Where processors are
// short, which is where the cost of an entry counts, entries get larger by it; where they are not,
// nobody is ready and no time passes.
func (c *Convoy) yield() {
	for range yields {
		if c.usual < 2 || c.arrived.Load() >= c.usual {
			return
		}
		process.Yield()
	}
}

// left counts the writes that a convoy takes along.
func (c *Convoy) left(writes int) {
	c.usual = max(int64(writes), c.usual*7/8)
	c.arrived.Store(0)
}

// leave proposes what the pipelines have ready: single-shard writes, then a group of cross-shard
// writes if there are any, then the decisions that are due and found no entry to go with.
func (c *Convoy) leave(all []*Pipeline, riders []aboard, cross bool) []aboard {
	var due []*Pipeline
	count := 0
	for _, p := range all {
		p.turn.Lock()
		writes, ticket, decisionDue := p.gather()
		if len(writes) > 0 {
			riders = append(riders, aboard{p: p, writes: writes, ticket: ticket})
			count += len(writes)
			continue
		}
		p.turn.Unlock()
		if decisionDue {
			due = append(due, p)
		}
	}
	if count > 0 {
		c.left(count)
	}
	for rest := riders; len(rest) > 0; {
		n := together(rest)
		c.ask(rest[:n])
		c.propose(rest[:n])
		rest = rest[n:]
	}
	if cross {
		c.stageGroup(count)
	}
	c.sendDecisions(due)
	return riders
}

// together is how many of the first riders one question serves: those that were checked under the
// same version of auth, and no more revisions than one caller may ask for. The history of another
// store has its revisions.
func together(riders []aboard) (n int) {
	count := 0
	for i := range riders {
		w, first := riders[i].writes, riders[0].writes[0]
		count += len(w)
		if i > 0 && (first.Foreign != nil || w[0].Foreign != nil || w[0].Auth != first.Auth || count > mostAsked) {
			return i
		}
	}
	return len(riders)
}

// mostAsked bounds the revisions of one question.
const mostAsked = 1 << 14

// ask gets the revisions of all riders' writes, and puts these in flight.
func (c *Convoy) ask(riders []aboard) {
	first := riders[0].writes[0]
	if first.Foreign != nil {
		riders[0].batch = riders[0].p.launch(riders[0].writes, riders[0].ticket)
		return
	}
	count := 0
	for i := range riders {
		count += len(riders[i].writes)
	}
	ctx, end := c.begin(riders)
	grant, err := riders[0].p.env.Sequencer.Allocate(ctx, count, first.Auth)
	givenUp := ctx.Err() != nil
	end()
	for i := range riders {
		a := &riders[i]
		switch {
		case errors.Is(err, ownership.ErrOldAuth):
			a.p.unchecked(a.writes)
		case err != nil:
			a.p.refused(a.writes, givenUp)
		default:
			a.p.env.Observe(grant.Stamp)
			for j, w := range a.writes {
				w.Txn.Revision = grant.First + int64(j)
			}
			grant.First += int64(len(a.writes))
			a.batch = a.p.launch(a.writes, a.ticket)
		}
	}
}

// begin returns the context of a question, which ends when the tenure of a rider does, and what
// must be called after it.
func (c *Convoy) begin(riders []aboard) (context.Context, func()) {
	if len(riders) == 1 {
		return riders[0].p.env.Ctx, func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	c.mu.Lock()
	c.mu.giveUp = cancel
	for i := range riders {
		riders[i].p.asks = true
	}
	c.mu.Unlock()
	for i := range riders {
		// One that ended before it was marked has told nobody.
		if riders[i].p.env.Over() {
			cancel()
		}
	}
	return ctx, func() {
		c.mu.Lock()
		c.mu.giveUp = nil
		for i := range riders {
			riders[i].p.asks = false
		}
		c.mu.Unlock()
		cancel()
	}
}

// ended gives up the question that an ended tenure has part in.
func (c *Convoy) ended(p *Pipeline) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p.asks {
		c.mu.giveUp()
	}
	if p.crossWrites.Load() > 0 {
		c.recheckLocked()
	}
}

// propose proposes the riders' entries, and ends their turns.
func (c *Convoy) propose(riders []aboard) {
	for i := range riders {
		a := &riders[i]
		if b := a.batch; b != nil && (b.lazy == nil || a.p.propose(b.lazy)) {
			a.p.propose(b)
		}
		a.p.turn.Unlock()
	}
	c.mu.Lock()
	for i := range riders {
		c.watchLocked(riders[i].p)
	}
	c.mu.Unlock()
	for i := range riders {
		// More may have come meanwhile than one entry takes.
		riders[i].p.goOn()
	}
}

// watch has the outcomes of a pipeline's proposals looked at.
func (c *Convoy) watch(p *Pipeline) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.watchLocked(p)
}

func (c *Convoy) watchLocked(p *Pipeline) {
	if p.watched {
		return
	}
	p.watched = true
	c.mu.proposed = append(c.mu.proposed, p)
	if !c.mu.looking {
		c.mu.looking = true
		time.AfterFunc(lookEvery, c.look)
	}
}

// look takes in what became of proposals.
func (c *Convoy) look() {
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := c.mu.proposed[:0]
	for _, p := range c.mu.proposed {
		if p.watched = p.look(); p.watched {
			kept = append(kept, p)
		}
	}
	clear(c.mu.proposed[len(kept):])
	c.mu.proposed = kept
	if c.mu.looking = len(kept) > 0; c.mu.looking {
		time.AfterFunc(lookEvery, c.look)
	}
}
