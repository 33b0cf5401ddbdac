package shard

import (
	"bytes"
	"context"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
)

// stagedTxns returns the writes of a staged part, and none for any other part.
func (p *txnPart) stagedTxns() []command.Txn {
	txns, err := decodeStaged(p.prepared.GetStaged())
	if err != nil {
		// Applying the decision fails in the same way, and stops the replica.
		p.x.t.log.Error("cannot read the staged writes of a transaction", zap.Error(err))
	}
	return txns
}

// stagedKeys returns the keys that a new owner has to latch for a staged part. Keys that were only
// read need no latch: the part has its revisions, and every later write gets a larger one.
func (p *txnPart) stagedKeys() (spans []*kvdpb.KeySpan) {
	for _, txn := range p.stagedTxns() {
		for i := range txn.Effects {
			key := keyspace.Key(txn.Effects[i].Key)
			spans = append(spans, &kvdpb.KeySpan{Start: key.Start, End: key.End, Write: true})
		}
	}
	return spans
}

// inquireGroup asks the other participants of a staged part, and returns the group's outcome
// (invariant 3 of commitGroup). One participant that knows the outcome is enough. If the outcome
// remains unknown, awaited has the keys of the participants that it depends on.
func (x *txnParts) inquireGroup(ctx context.Context, own *kvdpb.Prepared) (_ *kvdpb.PartReply, awaited [][]byte, _ error) {
	type answer struct {
		reply *kvdpb.PartReply
		err   error
		key   []byte
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	answers, asked := make(chan answer, len(own.Participants)), 0
	for i, other := range own.Participants {
		if bytes.Equal(other.Start, own.Anchor) {
			continue
		}
		q := &kvdpb.TxnRecord{Txn: own.Txn, Anchor: other.Start, Participants: own.Participants}
		if s := own.Staged; i < len(s.Generations) && i < len(s.Epochs) {
			q.Generation, q.Epoch = s.Generations[i], s.Epochs[i]
		}
		asked++
		x.t.goroutines.Go(func() {
			reply, err := x.t.cfg.Txns.Inquire(ctx, q)
			answers <- answer{reply, err, other.Start}
		})
	}
	result := answer{reply: &kvdpb.PartReply{Outcome: kvdpb.PartReply_COMMITTED, Revision: own.Staged.LastRevision}}
	for range asked {
		switch a := <-answers; a.reply.GetOutcome() {
		case kvdpb.PartReply_COMMITTED, kvdpb.PartReply_ABORTED:
			return a.reply, nil, nil
		case kvdpb.PartReply_STAGED:
		default:
			result, awaited = a, append(awaited, a.key)
		}
	}
	return result.reply, awaited, result.err
}

// answerFrozen responds to a step that reaches a frozen shard. Only an inquiry about a commit group
// can succeed (invariant 7 of commitGroup).
//
// A shard freezes without parts and records. If it froze after the group was formed, it has not
// staged its part and never will, or all participants have applied the decision. A replica that
// lags, or whose keys have been absorbed, may instead have frozen before the group was formed. Its
// generation or epoch is then older than the one in the inquiry.
func (x *txnParts) answerFrozen(req *Request) {
	q, v := req.Part.GetInquire().GetRecord(), x.t.view()
	frozeLater := v.Generation() > q.GetGeneration() || v.Generation() == q.GetGeneration() && v.Ownership.Epoch >= q.GetEpoch()
	if q.GetEpoch() == 0 || v.Frozen == nil || !v.Span.Contains(q.GetAnchor()) || !frozeLater {
		req.Done(nil, ErrSpanMoving)
		return
	}
	x.t.replyPart(req, &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED})
}
