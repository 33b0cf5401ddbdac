package txn

import (
	"bytes"
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
)

// stagedTxns returns the writes that p has logged for a parallel commit. It returns none if p does
// not belong to a parallel commit.
func (p *part) stagedTxns() []command.Txn {
	if p.group != nil {
		return p.group.writes.txns
	}
	txns, err := DecodeStaged(p.prepared.GetStaged())
	if err != nil {
		// Only log the error. If the transaction commits, the apply goroutine fails to decode the
		// same data, and stops the replica.
		p.x.env.Log.Error("cannot read the staged writes of a transaction", zap.Error(err))
	}
	return txns
}

// stagedKeys returns the keys that a new owner must latch for an undecided parallel commit: the
// keys that it writes. Keys that were only read need no latch, because the commit already has its
// revisions and every later write gets a larger revision.
func (p *part) stagedKeys() (spans []*kvdpb.KeySpan) {
	for _, txn := range p.stagedTxns() {
		for i := range txn.Effects {
			key := spanOfEffect(&txn.Effects[i])
			spans = append(spans, &kvdpb.KeySpan{Start: key.Start, End: key.End, Write: true})
		}
	}
	return spans
}

// maxMutualRecovery is the number of participants up to which each one contacts all others during
// recovery. That covers every group of several transactions. For a transaction with more shards, it
// would take too many messages. Only its first shard then asks all others for the outcome, and they
// ask only the first.
const maxMutualRecovery = 65

// settleDelay returns how long a shard waits before it sends a recorded outcome to all
// participants. The shards of a very wide transaction take turns.
func settleDelay(r *kvdpb.TxnRecord) time.Duration {
	if crossshard.CountParticipants(r) <= maxMutualRecovery {
		return settleAfter
	}
	position := slices.IndexFunc(crossshard.ParticipantSpans(r), func(p *kvdpb.KeySpan) bool { return bytes.Equal(p.Start, r.Anchor) })
	return settleAfter + time.Duration(position+1)*recoverInterval
}

// inquireGroup determines the outcome of an undecided parallel commit by querying its other
// participating shards. One shard that knows the outcome is enough. If
// the outcome remains unknown, awaited has one key of each shard whose response is still needed.
func (x *Table) inquireGroup(ctx context.Context, own *kvdpb.Prepared) (_ *kvdpb.PartReply, awaited [][]byte, _ error) {
	type answer struct {
		reply *kvdpb.PartReply
		err   error
		key   []byte
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	all := crossshard.ParticipantsOf(own)
	answers, asked := make(chan answer, len(all)), 0
	others := all
	if len(others) > maxMutualRecovery && !bytes.Equal(others[0].Key, own.Anchor) {
		others = others[:1]
	}
	for _, other := range others {
		if bytes.Equal(other.Key, own.Anchor) {
			continue
		}
		q := &kvdpb.TxnRecord{Txn: own.Txn, Anchor: other.Key, Generation: other.Generation, Epoch: other.Epoch}
		asked++
		x.env.Goroutines.Go(func() {
			reply, err := x.env.Resolver.Inquire(ctx, q)
			answers <- answer{reply, err, other.Key}
		})
	}
	result := answer{reply: &kvdpb.PartReply{Outcome: kvdpb.PartReply_COMMITTED, Revision: own.Staged.LastRevision}}
	for range asked {
		switch a := <-answers; a.reply.GetOutcome() {
		case kvdpb.PartReply_COMMITTED, kvdpb.PartReply_ABORTED:
			return a.reply, nil, nil
		case kvdpb.PartReply_STAGED:
			if len(others) < len(all) {
				return &kvdpb.PartReply{Outcome: kvdpb.PartReply_PENDING}, [][]byte{a.key}, nil
			}
		default:
			result, awaited = a, append(awaited, a.key)
		}
	}
	return result.reply, awaited, result.err
}

// RespondFrozen responds to a step of a cross-shard transaction while the shard is frozen for a
// merge. All steps fail, except a release and a query for the outcome of a parallel commit
// (invariant 5 of doc.go). If the shard froze after that commit began, the response is "aborted".
//
// A shard freezes only when it has no prepared transactions and no transaction records. That
// response is therefore safe in both possible cases:
//   - The shard has not logged the commit's Prepare and never will.
//   - All participating shards have already applied the outcome, so none of them acts on the
//     response.
//
// This replica may instead have frozen before the commit began, if it lags or its keys have been
// merged away. Its generation or epoch is then older than the one in the query, and the query
// fails. A step that fails gets the error refusal.
func (x *Table) RespondFrozen(req *Request, refusal error) {
	if req.Part.GetRelease() != nil {
		// A group without latches may have reserved the shard while it froze.
		x.doRelease(req)
		return
	}
	q, v := req.Part.GetInquire().GetRecord(), x.env.View()
	frozeLater := v.Generation() > q.GetGeneration() || v.Generation() == q.GetGeneration() && v.Ownership.Epoch >= q.GetEpoch()
	if q.GetEpoch() == 0 || v.Frozen == nil || !v.Span.Contains(q.GetAnchor()) || !frozeLater {
		req.Done(nil, refusal)
		return
	}
	x.reply(req, &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED})
}
