package sequencer

import (
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// SequencerCore is the sequencer's logic without a node, raft group or network, for simulations of
// very large clusters on a virtual clock. The simulation calls its methods in the places where
// [Node] would drive the real sequencer. Requests and responses are encoded and decoded as on the
// wire. Every request counts as confirmed, as if it carried the last vote of a quorum.
//
// It must be used by one goroutine.
type SequencerCore struct {
	seq   *Sequencer
	host  SequencerHost
	epoch uint64
	// Stats holds the same counters as on a real node.
	Stats Counters
	// RequestBytes and ResponseBytes count the bytes of the messages.
	RequestBytes, ResponseBytes uint64
	buf                         []byte
}

// SequencerHost holds the callbacks that a SequencerCore needs from the simulation.
type SequencerHost struct {
	// Clock is the sequencer's monotonic clock.
	Clock func() time.Duration
	// Reply delivers the response to a member's message. first is the first assigned revision.
	// allotted is false if the request was rejected, for example because this member is not the
	// sequencer or does not serve yet.
	Reply func(member, number uint64, first int64, allotted bool)
	// Extend asks the simulation to call SequencerCore.Extension. It is called with the core's lock
	// held, so it must not call the core synchronously.
	Extend func()
}

// coreIncarnation is the incarnation (the ID of one run of a member) that every simulated member
// sends in its requests to a SequencerCore.
const coreIncarnation = 1

// NewSequencerCore returns a SequencerCore for the simulated process with the given member ID,
// replica ID and incarnation.
func NewSequencerCore(member, replica, incarnation uint64, host SequencerHost) *SequencerCore {
	c := &SequencerCore{host: host}
	c.seq = &Sequencer{
		Me: Identity{member, replica, incarnation}, Clock: host.Clock, Reply: c.reply,
		WakeWindow: host.Extend, Stats: &c.Stats,
	}
	return c
}

func (c *SequencerCore) reply(to uint64, a Response) {
	c.buf = AppendResponse(c.buf[:0], &a)
	c.ResponseBytes += uint64(len(c.buf))
	got, err := DecodeResponse(c.buf)
	c.host.Reply(to, a.number, got.first, err == nil && got.verdict == answered)
}

// Observe passes a newly applied cluster state to the sequencer.
func (c *SequencerCore) Observe(v *clusterstate.View) {
	c.epoch = v.Ownership.Epoch
	c.seq.Observe(v)
}

// Request processes a member's request for count revisions, or for the current revision if count is
// zero. SequencerHost.Reply delivers the response, now or later.
func (c *SequencerCore) Request(member, number uint64, count int64) error {
	c.buf = AppendRequest(c.buf[:0], &Request{Incarnation: coreIncarnation, Number: number, Count: count, auth: ownership.AuthExempt})
	c.RequestBytes += uint64(len(c.buf))
	a, err := DecodeRequest(c.buf)
	if err != nil {
		return err
	}
	c.seq.Handle(member, a, c.epoch)
	return nil
}

// Try assigns count revisions without a message, as for callers on the sequencer's own member. ok
// is false if the request cannot be served immediately.
func (c *SequencerCore) Try(count int64) (first int64, ok bool) {
	g, ok, err := c.seq.Try(c.epoch, count, ownership.AuthExempt)
	return g.First, ok && err == nil
}

// Extension returns the command that reserves more revisions for the sequencer (extends the
// revision window). ok is false if no extension is needed.
func (c *SequencerCore) Extension() (cmd *kvdpb.PlacementCommand, ok bool) {
	w, ok := c.seq.Extension()
	return clusterstate.Command(w), ok
}

// Retreat returns a command that shrinks the revision window (the reserved revisions) if the window
// is larger than recent use justifies. ok is false if the window can stay as it is. In that case,
// mayShrink reports whether to call Retreat again later.
func (c *SequencerCore) Retreat() (cmd *kvdpb.PlacementCommand, ok, mayShrink bool) {
	w, ok := c.seq.Retreat()
	return clusterstate.Command(w), ok, c.seq.Watchful()
}

// WindowEnd finishes a change of the reserved revisions. Call it after the command from
// [SequencerCore.Extension] or [SequencerCore.Retreat] has been applied and passed to Observe. The
// result "again" tells the caller to call Extension immediately, and "later" to call Retreat later.
func (c *SequencerCore) WindowEnd(cmd *kvdpb.PlacementCommand) (again, later bool) {
	return c.seq.WindowEnd(cmd.GetExtendWindow(), false)
}

// Next returns the next revision, and the number of members whose last response is kept for
// retries.
func (c *SequencerCore) Next() (next int64, remembered int) {
	c.seq.mu.Lock()
	defer c.seq.mu.Unlock()
	return c.seq.mu.next, len(c.seq.mu.responses)
}
