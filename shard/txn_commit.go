package shard

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// commit is the write that commits a cross-shard transaction, while it is in the write pipeline of
// the transaction's last shard (the anchor).
type commit struct {
	*holder
	part *txnPart
}

// doCommit commits a cross-shard transaction in its last shard (the anchor). It sends this shard's
// effects and the transaction's record through the write pipeline, like any write.
func (x *txnParts) doCommit(req *Request, c *kvdpb.PartCommit) {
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
	w := commit{&p.w, p}
	w.req = req
	effects, subs := shardstate.EffectsOf(c.GetEffects())
	w.out.Txn = command.Txn{Effects: effects, Subs: subs, Record: record}
	w.out.Bytes = command.TxnOverhead + len(record)
	for i := range effects {
		w.out.Bytes += command.EffectSize(&effects[i])
	}
	x.mu.Unlock()
	w.send(w)
}

// Answer implements pipeline.Sender. It removes the transaction from the table of active
// transactions and remembers its outcome. It does so even if the coordinator has already got an
// ambiguous result, because the participating shards will ask for the outcome.
func (w commit) Answer(o pipeline.Outcome) {
	p := w.part
	x := p.x
	id := p.id
	outcome := kvdpb.PartReply_COMMITTED
	x.mu.Lock()
	x.removeLocked(p)
	r := x.applied.Records[id]
	switch {
	case r.GetRevision() != w.out.Txn.Revision:
		// The commit had no effect, because the transaction was already aborted.
		outcome = kvdpb.PartReply_ABORTED
	case !x.mu.closed:
		x.mu.records[id] = &settling{record: r, since: time.Now()}
	}
	x.mu.Unlock()
	if w.firstAnswer() {
		w.req.Done(&Reply{
			Part:     &kvdpb.PartReply{Epoch: x.t.epoch, Revision: w.out.Txn.Revision, Outcome: outcome},
			Revision: w.out.Txn.Revision, Applied: o.Index, Generation: x.t.view().Generation(),
		}, nil)
	}
	x.recover()
}

// Abandon implements pipeline.Sender.
func (w commit) Abandon(err error) {
	w.letGo()
	w.t.parts.remove(w.part)
	w.answer(err)
}

func (w commit) moveTo(t *tenure) error {
	if err := w.holder.moveTo(t); err != nil {
		return err
	}
	x := &t.parts
	x.mu.Lock()
	defer x.mu.Unlock()
	w.part.x, x.mu.byID[w.part.id] = x, w.part
	return nil
}
