package sequencer

import (
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// SequencerCore is the sequencer's decision core without a node, raft group or network, for
// simulations of very large clusters on a virtual clock. Its methods are the steps that [Node]
// takes. Requests and responses are encoded and decoded as on the wire.
//
// It must be used by one goroutine.
type SequencerCore struct {
	seq  *Sequencer
	host SequencerHost
	// Stats are what a node counts.
	Stats Counters
	// AskBytes and AnswerBytes count the bytes of the messages.
	AskBytes, AnswerBytes uint64
	buf                   []byte
}

// SequencerHost is what a core needs.
type SequencerHost struct {
	// Clock is the sequencer's monotonic clock.
	Clock func() time.Duration
	// Reply takes the answer to a member's message: its revisions begin at first.
	// allotted is false if it was refused, because this is not the sequencer, or not
	// yet.
	Reply func(member, number uint64, first int64, allotted bool)
	// Renew asks for a renewal, Extend for a look at Extension. They are called from
	// within the core, and must not call it back at once.
	Renew, Extend func()
}

// coreIncarnation is that of every member that asks a core.
const coreIncarnation = 1

// NewSequencerCore returns the core of a member's process.
func NewSequencerCore(member, replica, incarnation uint64, host SequencerHost) *SequencerCore {
	c := &SequencerCore{host: host}
	c.seq = &Sequencer{
		Me: Identity{member, replica, incarnation}, Clock: host.Clock, Reply: c.reply,
		WakeRenew: host.Renew, WakeWindow: host.Extend, Stats: &c.Stats,
	}
	return c
}

func (c *SequencerCore) reply(to uint64, a Answer) {
	c.buf = AppendAnswer(c.buf[:0], &a)
	c.AnswerBytes += uint64(len(c.buf))
	got, err := DecodeAnswer(c.buf)
	c.host.Reply(to, a.number, got.first, err == nil && got.verdict == answered)
}

// Observe processes a view that was just applied.
func (c *SequencerCore) Observe(v *clusterstate.View) { c.seq.Observe(v) }

// Ask processes a member's request for count revisions, or for the current revision if count is
// zero. SequencerHost.Reply delivers the response, now or later.
func (c *SequencerCore) Ask(member, number uint64, count int64) error {
	c.buf = AppendAsk(c.buf[:0], &Ask{Incarnation: coreIncarnation, Number: number, Count: count, auth: ownership.AuthExempt})
	c.AskBytes += uint64(len(c.buf))
	a, err := DecodeAsk(c.buf)
	if err != nil {
		return err
	}
	c.seq.Handle(member, a)
	return nil
}

// Try is the fast path for callers on the sequencer's own member. ok is false if they must wait.
func (c *SequencerCore) Try(count int64) (first int64, ok bool) {
	g, ok, err := c.seq.Try(count, ownership.AuthExempt)
	return g.First, ok && err == nil
}

// Renewal is called before a ReadIndex; end after it, with whether it succeeded, and reports
// whether another one is needed at once. ok is false if there is nothing to renew.
func (c *SequencerCore) Renewal() (end func(proven bool) (again bool), ok bool) {
	r, ok := c.seq.RenewBegin()
	return func(proven bool) bool { return c.seq.RenewEnd(r, proven) }, ok
}

// Extension plans the next window entry. ok is false if none is needed.
func (c *SequencerCore) Extension() (cmd *kvdpb.PlacementCommand, ok bool) {
	w, ok := c.seq.Extension()
	return clusterstate.Command(w), ok
}

// Retreat plans to give back the end of a window that is larger than its use deserves. watchful
// reports whether to look again later where it may stay.
func (c *SequencerCore) Retreat() (cmd *kvdpb.PlacementCommand, ok, watchful bool) {
	w, ok := c.seq.Retreat()
	return clusterstate.Command(w), ok, c.seq.Watchful()
}

// WindowEnd is called once a window entry is applied and observed. It reports whether to look at
// Extension again at once, and whether to look at Retreat later.
func (c *SequencerCore) WindowEnd(cmd *kvdpb.PlacementCommand) (again, later bool) {
	return c.seq.WindowEnd(cmd.GetExtendWindow(), false)
}

// Next is the next revision, Remembered how many members' last answers are kept.
func (c *SequencerCore) Next() (next int64, remembered int) {
	c.seq.mu.Lock()
	defer c.seq.mu.Unlock()
	return c.seq.mu.next, len(c.seq.mu.answers)
}
