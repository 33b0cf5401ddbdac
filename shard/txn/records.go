package txn

import (
	"bytes"
	"time"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/pipeline"
)

// settling is the recorded outcome of a cross-shard transaction that some participating shards may
// not have applied yet.
type settling struct {
	record *kvdpb.TxnRecord
	since  time.Time
}

// doInquire responds to a query for the outcome of a transaction whose record belongs in this shard
// (its anchor). It aborts a transaction that has no outcome and is not about to commit.
func (x *Table) doInquire(req *Request, q *kvdpb.PartInquire) {
	record := &kvdpb.TxnRecord{Txn: req.Part.GetTxn(), Anchor: q.GetRecord().GetAnchor(), Participants: q.GetRecord().GetParticipants()}
	if err := x.env.Serveable([]keyspace.Span{keyspace.Key(record.GetAnchor())}); err != nil {
		req.Done(nil, err)
		return
	}
	x.mu.Lock()
	if s := x.mu.records[string(record.GetTxn())]; s != nil {
		x.mu.Unlock()
		x.reply(req, x.outcomeOf(s.record))
		return
	}
	p := x.mu.byID[string(record.GetTxn())]
	staged := p != nil && p.phase == partPrepared && p.prepared.Staged != nil
	if (staged || p != nil && p.group != nil) && !bytes.Equal(record.Anchor, x.env.Served().Start) {
		// The query is about a shard that was merged into this one. That shard had no part.
		p, staged = nil, false
	}
	if staged {
		reply := &kvdpb.PartReply{Outcome: kvdpb.PartReply_STAGED}
		if p.decided && p.revision != 0 {
			// Logging the commit may wait for an anchor commit, which may in turn wait for the
			// asking shard.
			reply.Outcome, reply.Revision = kvdpb.PartReply_COMMITTED, p.revision
		}
		x.mu.Unlock()
		x.reply(req, reply)
		return
	}
	x.mu.Unlock()
	if p != nil {
		x.reply(req, &kvdpb.PartReply{Outcome: kvdpb.PartReply_PENDING})
		return
	}
	x.send(pipeline.Step{Abort: record, Done: func(err error) {
		if err != nil {
			req.Done(nil, err)
			return
		}
		x.abortApplied(req)
	}})
}

// outcomeOf builds the response to a query for a transaction's outcome, from a record that this
// replica has applied.
//
// An abort record does not prove that the transaction never committed. If the transaction committed
// and its record was removed, a later query also writes an abort record (invariant 10 of
// doc.go). So outcomeOf also checks the recently removed commit records.
func (x *Table) outcomeOf(r *kvdpb.TxnRecord) *kvdpb.PartReply {
	revision := r.GetRevision()
	if revision == 0 {
		var horizon int64
		if revision, horizon = x.env.Forgotten.lookup(r.GetTxn()); revision == 0 {
			return &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED, Horizon: &horizon}
		}
	}
	return &kvdpb.PartReply{Outcome: kvdpb.PartReply_COMMITTED, Revision: revision}
}

// forget queues the removal of a transaction's record, after all participants have applied the
// outcome.
func (x *Table) forget(id string, lazy bool) {
	x.mu.Lock()
	known := x.mu.records[id] != nil && !x.mu.closed
	x.mu.Unlock()
	if known {
		x.send(pipeline.Step{Forget: []byte(id), Lazy: lazy, Done: func(err error) {
			if err == nil {
				x.mu.Lock()
				defer x.mu.Unlock()
				delete(x.mu.records, id)
			}
		}})
	}
}

// abortApplied responds to a query for the outcome of a cross-shard transaction. The transaction
// had no outcome when the query arrived, so the shard proposed to abort it. abortApplied is called
// once that log entry has applied.
func (x *Table) abortApplied(req *Request) {
	id := string(req.Part.GetTxn())
	r := x.env.Applied.Records[id]
	x.mu.Lock()
	if r != nil && x.mu.records[id] == nil && !x.mu.closed {
		x.mu.records[id] = &settling{record: r, since: time.Now()}
	}
	x.mu.Unlock()
	if r == nil {
		req.Done(nil, x.env.Ambiguous(ErrLatchLost))
		return
	}
	x.reply(req, x.outcomeOf(r))
	x.Recover()
}
