package shard

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/txn"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// TxnResolver finishes cross-shard transactions whose coordinator has failed. Package router
// implements it.
type TxnResolver interface {
	// Inquire queries a transaction's outcome from the shard that decides it, which is the shard
	// that holds record.Anchor.
	Inquire(ctx context.Context, record *kvdpb.TxnRecord) (*kvdpb.PartReply, error)
	// Settle tells all participants the outcome, and returns nil once each of
	// them has applied it.
	Settle(ctx context.Context, record *kvdpb.TxnRecord) error
}

// newTxnTable connects package txn to a new tenure. It runs on the apply goroutine.
func newTxnTable(t *tenure) *txn.Table {
	return txn.New(txn.Env{
		Tenure: txnTenure{t}, Ctx: t.ctx, Epoch: t.epoch,
		Pipeline: t.pipeline, Latches: t.latches, Heads: t.heads, Attachments: &t.attachments, RangeWrites: &t.rangeWrites,
		Applied: &t.r.fsm.Txns, Forgotten: &t.r.fsm.forgotten, Resolver: t.cfg.Txns,
		Go: t.cfg.Workers.Go, GoLookup: t.cfg.Workers.lookups.Go, Goroutines: &t.goroutines,
		ClusterLevel: t.cfg.Level, PlanBulkDelete: planBulkDelete,
		Election: t.cfg.Election, LatchTimeout: t.cfg.waits.latch, MaxEffectBytes: maxEffectBytes, Log: t.log,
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
func (t txnTenure) SampleWrite(span keyspace.Span) { t.traffic.sampleWrite([]keyspace.Span{span}) }

func (t txnTenure) HasQuorum() bool {
	return t.cfg.crossShard == nil || t.cfg.crossShard.HasQuorum(t.cfg.Shard)
}

func (t txnTenure) EnsureReadLease(ctx context.Context, s ownership.Stamp, done func(error)) {
	t.readLease.ensure(ctx, s, done)
}

func (t txnTenure) NoteSlow(revision int64, began, queued, proposed, now time.Time) {
	t.noteSlow(revision, began, queued, proposed, now)
}

type txnReader struct{ latchedReader }

func (r *txnReader) Close() { r.close() }

// partCall is a step of a cross-shard transaction that awaits its response.
type partCall struct {
	t    *tenure
	req  *Request
	step txn.Request
}

// doPart serves a step of a cross-shard transaction.
func (t *tenure) doPart(req *Request) {
	c := &partCall{t: t, req: req}
	c.step = txn.Request{Ctx: req.Ctx, Session: req.Session, Part: req.Part, Writer: &req.Writer, Caller: c}
	if t.frozen.Load() {
		t.parts.AnswerFrozen(&c.step, ErrSpanMoving)
	} else {
		t.parts.Do(&c.step)
	}
}

// Done implements txn.Caller.
func (c *partCall) Done(m *kvdpb.PartReply, err error) {
	if err != nil {
		c.req.Done(nil, err)
		return
	}
	c.req.Done(&Reply{Part: m, Revision: m.Revision, Applied: c.t.appliedIndex(), Generation: c.t.view().Generation()}, nil)
}

// awaitedKeys returns one key of each shard for which this shard's writes are blocked.
func (r *Replica) awaitedKeys() [][]byte {
	if t := r.tenure.Load(); t != nil {
		return t.parts.AwaitedKeys()
	}
	return nil
}
