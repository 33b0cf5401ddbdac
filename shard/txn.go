package shard

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/shard/txn"
)

// TxnResolver finishes cross-shard transactions whose coordinator has failed, and knows the state
// of this member's other shards.
type TxnResolver interface {
	// Inquire queries a transaction's outcome from the shard that holds record.Anchor.
	Inquire(ctx context.Context, record *kvdpb.TxnRecord) (*kvdpb.PartReply, error)
	// Settle tells all participants the outcome, and returns nil once each of
	// them has applied it.
	Settle(ctx context.Context, record *kvdpb.TxnRecord) error
	// HasQuorum and Ledger are the methods of [crossshard.Member].
	HasQuorum(shard uint64) bool
	Ledger() *crossshard.Ledger
}

// newTxnTable connects package txn to a new tenure. It runs on the apply goroutine.
func newTxnTable(t *tenure) *txn.Table {
	return txn.New(txn.Env{
		Tenure: txnTenure{t}, Ctx: t.ctx, Epoch: t.epoch, Horizon: &t.horizon,
		Pipeline: t.pipeline, Latches: t.latches, Heads: t.heads, Attachments: &t.attachments, RangeWrites: &t.rangeWrites,
		Applied: &t.r.fsm.Txns, Forgotten: &t.r.fsm.forgotten, Resolver: t.cfg.Txns,
		Go: t.cfg.Workers.Go, GoLookup: t.cfg.Workers.lookups.Go, Goroutines: &t.goroutines,
		PlanBulkDelete: planBulkDelete,
		Election:       t.cfg.Election, LatchTimeout: t.cfg.waits.latch, Log: t.log,
		Counters: txn.Counters{
			Writes: &t.traffic.writes, CrossShard: &t.traffic.crossShard, WrittenBytes: &t.traffic.writtenBytes,
			Expired: &t.counters.expired, Recovered: &t.counters.recovered,
		},
	}, t.r.fsm.Span)
}

// txnTenure implements txn.Tenure, which documents its methods.
type txnTenure struct{ *tenure }

func (t txnTenure) View() *shardstate.View         { return t.view() }
func (t txnTenure) Store() *mvcc.Store             { return t.store() }
func (t txnTenure) AppliedRevision() int64         { return t.appliedRevision() }
func (t txnTenure) NewReader() txn.Reader          { return &txnReader{latchedReader{t: t.tenure}} }
func (t txnTenure) HasQuorum() bool                { return t.cfg.Txns.HasQuorum(t.cfg.Shard) }
func (t txnTenure) SampleWrite(span keyspace.Span) { t.traffic.sampleWrite([]keyspace.Span{span}) }

func (t txnTenure) EnsureReadLease(ctx context.Context, s ownership.Reading, done func(error)) {
	t.readLease.observe(s)
	t.readLease.ensure(ctx, s, done)
}

func (t txnTenure) NoteSlow(revision int64, began, queued, proposed, now time.Time) {
	t.noteSlow(revision, began, queued, proposed, now)
}

type txnReader struct{ latchedReader }

func (r *txnReader) Close() { r.close() }

// doPart serves a step of a cross-shard transaction.
func (t *tenure) doPart(req *Request) {
	step := &txn.Request{Ctx: req.Ctx, Session: req.Session, Part: req.Part, Done: func(m *kvdpb.PartReply, err error) {
		if err != nil {
			req.Done(nil, err)
			return
		}
		req.Done(&Reply{Part: m, Revision: m.Revision, Applied: t.appliedIndex(), Generation: t.view().Generation()}, nil)
	}}
	if t.frozen.Load() {
		t.parts.RespondFrozen(step, ErrSpanMoving)
	} else {
		t.parts.Do(step)
	}
}

// awaitedKeys returns one key of each shard for which this shard's writes are blocked.
func (r *Replica) awaitedKeys() [][]byte {
	if t := r.tenure.Load(); t != nil {
		return t.parts.AwaitedKeys()
	}
	return nil
}
