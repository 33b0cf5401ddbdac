package txn

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Commit is the write that commits a transaction in its last shard (the anchor).
type Commit struct {
	Txn command.Txn
	// Latches are held until Unlatch. Size is the number of bytes that the pipeline has admitted.
	Latches []latch.Latch
	Size    int

	part    *part
	granter *latch.Manager
}

// doCommit commits a cross-shard transaction in its last shard (the anchor). It sends this shard's
// effects and the transaction's record through the write pipeline, like any write.
func (x *Table) doCommit(req *Request, c *kvdpb.PartCommit) {
	txn := &kvdpb.TxnRecord{Txn: req.Part.GetTxn(), Anchor: c.GetRecord().GetAnchor(), Participants: c.GetRecord().GetParticipants()}
	record, err := proto.Marshal(txn)
	canCommit := x.canCommit()
	x.mu.Lock()
	p := x.latchedLocked(req)
	switch {
	case err != nil:
	case p == nil || !canCommit || !p.covers(keyspace.Key(txn.GetAnchor())):
		err = ErrLatchLost
	default:
		err = p.admits(c.GetEffects())
	}
	if err != nil {
		x.mu.Unlock()
		req.Done(nil, err)
		return
	}
	p.phase = partCommitting
	p.timer.Stop()
	x.mu.Unlock()
	effects, subs := shardstate.EffectsOf(c.GetEffects())
	req.Commit(&Commit{
		Txn:     command.Txn{Effects: effects, Subs: subs, Record: record},
		Latches: p.latches, Size: p.size, part: p, granter: x.env.Latches,
	})
}

// Unlatch releases the latches under which the transaction was evaluated.
func (c *Commit) Unlatch() { c.granter.Release(&c.part.guard) }

// Applied replaces the transaction by its record, and returns the response for the coordinator. It
// runs on the apply goroutine.
func (c *Commit) Applied(revision int64) *kvdpb.PartReply {
	p, x := c.part, c.part.x
	reply := &kvdpb.PartReply{Epoch: x.env.Epoch, Revision: revision, Outcome: kvdpb.PartReply_COMMITTED}
	x.mu.Lock()
	x.removeLocked(p)
	switch r := x.env.Applied.Records[p.id]; {
	case r.GetRevision() != revision:
		// The commit had no effect, because the transaction was already aborted.
		reply.Outcome = kvdpb.PartReply_ABORTED
	case !x.mu.closed:
		x.mu.records[p.id] = &settling{record: r, since: time.Now()}
	}
	x.mu.Unlock()
	x.Recover()
	return reply
}

// Abandon removes a transaction whose commit will never apply.
func (c *Commit) Abandon() { c.part.x.remove(c.part) }

// MoveTo adds a commit that is in flight to the next epoch's table. The caller has latched its keys
// in that epoch.
func (c *Commit) MoveTo(x *Table) {
	x.mu.Lock()
	defer x.mu.Unlock()
	c.part.x, x.mu.byID[c.part.id] = x, c.part
}
