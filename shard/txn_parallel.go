package shard

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/version"
)

// parallelTxn is a cross-shard transaction whose shards all have their owner on this member. It
// takes the same steps as a single-shard write: it acquires its latches ([txnQueues]), is
// evaluated, and waits for the member's group commit. It then commits in a [txnChain], as part of a
// [commitGroup].
//
// This is an optimization that may always be refused. The request then fails with a
// WrongRangeError, which guarantees that nothing was written, and the gateway falls back to the
// general protocol, the anchor commit ([txnParts]). That protocol handles everything else: shards
// with different owners, ranges that cross shards, range deletes, reads at old revisions and very
// large transactions.
type parallelTxn struct {
	// w is the client's original write. It has the request and sends the response, but holds no
	// latches.
	w *write
	// parts has one element per shard, in key order. The first element is for the shard that
	// received the request.
	parts []parallelPart
	heavy bool
	// writes is used to compute this transaction's revision. It counts the requests that modify
	// keys among those that commit together (a [txnChain]), up to and including this transaction.
	writes int64
	// discard releases the memory that was reserved for the transaction's response. It is set when
	// the transaction tries to commit together with another request (see [txnChain]).
	discard func()
}

// parallelPart is the state of a cross-shard transaction ([parallelTxn]) in one of its shards. The
// transaction's effects in that shard are in the field out.Txn.
type parallelPart struct {
	holder
	reader latchedReader
	// shared holds the latches of the whole chain in this shard, in place of holder.guard. It is
	// set while the transaction belongs to a [txnChain].
	shared *shardGuard
}

// letGo releases the chain's latches in this shard, and stops counting the transaction against the
// shard's admission limits.
func (p *parallelPart) letGo() {
	if p.shared != nil {
		p.shared.release()
	}
	p.t.pipeline.Discharge(p.out.Size)
}

const (
	// maxParallelBytes limits a transaction's effects in one shard.
	maxParallelBytes = 4 << 20
	// maxParticipantKey limits the length of a shard's first key in a parallel commit, because the
	// log entry in each participating shard lists the first keys of all of them.
	maxParticipantKey = 1 << 10
)

// beginParallel starts a parallel commit for an admitted write that also has keys in other shards.
// It returns false, and has done nothing, if the write does not qualify for a parallel commit.
func (w *write) beginParallel(heavy bool) bool {
	if w.req.Txn == nil || eval.NeedsBounds(w.req.Txn) {
		return false
	}
	latches := slices.Clone(w.latches[:len(w.spans)])
	slices.SortFunc(latches, func(a, b latch.Latch) int { return bytes.Compare(a.Span.Start, b.Span.Start) })
	spans := make([]keyspace.Span, len(latches))
	// owners lists the transaction's shards. The latches for owners[i] start at latches[starts[i]],
	// and end where those of the next shard start.
	owners, starts := make([]*tenure, 0, 8), make([]int, 0, 9)
	for i, l := range latches {
		t := w.t.cfg.Workers.owned.serving(l.Span)
		if t == nil || l.Span.Empty() || l.Write && !l.Span.IsKey() ||
			t.Level() < version.Level6 || len(t.Served().Start) > maxParticipantKey {
			return false
		}
		if len(owners) == 0 || owners[len(owners)-1] != t {
			owners, starts = append(owners, t), append(starts, i)
		}
		spans[i] = l.Span
	}
	if len(owners) < 2 || len(owners) > pipeline.MaxGroupShards || owners[0] != w.t || !inKeyOrder(owners) {
		return false
	}
	starts = append(starts, len(latches))
	x := &parallelTxn{w: w, parts: make([]parallelPart, len(owners)), heavy: heavy}
	for i, t := range owners {
		p, from, to := &x.parts[i], starts[i], starts[i+1]
		p.first, p.t, p.req, p.reader.t = t, t, w.req, t
		p.spans, p.latches = spans[from:to:to], latches[from:to:to]
	}
	w.chainable = !heavy
	x.admit()
	return true
}

// inKeyOrder reports whether the owners' spans start at strictly increasing keys. That may not hold
// if the owners were looked up during a change of ownership.
func inKeyOrder(owners []*tenure) bool {
	for i := 1; i < len(owners); i++ {
		if bytes.Compare(owners[i-1].Served().Start, owners[i].Served().Start) >= 0 {
			return false
		}
	}
	return true
}

// admit counts the transaction against the admission limits of all its shards, and then starts
// acquiring latches. The first shard has already admitted the write.
func (x *parallelTxn) admit() {
	for i := range x.parts {
		p := &x.parts[i]
		p.out.Size = x.w.out.Size
		if i > 0 {
			p.out.Size = 0
			if err := p.t.pipeline.Admit(0); err != nil {
				x.parts = x.parts[:i]
				x.Abandon(err)
				return
			}
		}
		p.t.traffic.writes.Add(1)
		p.t.r.samples.wrote(p.spans[0].Start)
	}
	if len(x.w.leases) == 0 {
		x.acquire()
		return
	}
	x.findLeases(x.w.req.Txn)
	x.register(0)
}

// partOf returns the transaction's state in the shard that holds key.
func (x *parallelTxn) partOf(key []byte) *parallelPart {
	i := sort.Search(len(x.parts), func(i int) bool { return bytes.Compare(x.parts[i].spans[0].Start, key) > 0 })
	return &x.parts[max(i-1, 0)]
}

// findLeases collects, for each shard of the transaction, the client leases that the puts in txn
// use in that shard.
func (x *parallelTxn) findLeases(txn *pb.TxnRequest) {
	for _, op := range slices.Concat(txn.GetSuccess(), txn.GetFailure()) {
		if put := op.GetRequestPut(); put.GetLease() != 0 {
			p := x.partOf(keyspace.User(put.Key))
			p.leases = append(p.leases, put.Lease)
		}
		if nested := op.GetRequestTxn(); nested != nil {
			x.findLeases(nested)
		}
	}
}

// register makes sure that each shard of x.parts[i:] may attach keys to the client leases that the
// transaction uses there (see [attachments]). It then acquires the transaction's latches.
func (x *parallelTxn) register(i int) {
	if i == len(x.parts) {
		x.acquire()
		return
	}
	p := &x.parts[i]
	slices.Sort(p.leases)
	p.leases = slices.Compact(p.leases)
	p.latches = leaseLatches(p.latches, p.leases)
	p.t.attachments.ensure(p.leases, p.spans, func(_ bool, err error) {
		if err != nil {
			x.Abandon(p.t.ReadError(err))
			return
		}
		x.register(i + 1)
	})
}

func (x *parallelTxn) acquire() { x.w.t.cfg.Workers.queues.submit(x) }

// uses reports whether the transaction has keys in the shard that t owns.
func (x *parallelTxn) uses(t *tenure) bool {
	for i := range x.parts {
		if x.parts[i].t == t {
			return true
		}
	}
	return false
}

// serveable reports whether all shards still serve their keys. A split or merge may have frozen
// some while the transaction waited for its latches.
func (x *parallelTxn) serveable() bool {
	for i := range x.parts {
		if p := &x.parts[i]; p.t.Serveable(p.spans) != nil {
			return false
		}
	}
	return true
}

// compute evaluates the request into w.result, and sorts its effects by shard.
func (x *parallelTxn) compute(ctx context.Context, reader eval.Reader) (err error) {
	w := x.w
	w.trace.evaluate()
	if err = ctx.Err(); err != nil {
		return err
	}
	if !x.serveable() {
		return pipeline.ErrNotStaged
	}
	w.result, err = w.eval(ctx, reader)
	x.close()
	if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		// The lease may still exist: the shard may only have dropped its cached permission to
		// attach keys to the lease (see attachments). Fall back to the general cross-shard protocol
		// (txnParts), which can tell that case from a missing lease.
		return pipeline.ErrNotStaged
	}
	if err != nil {
		return err
	}
	for i := range w.result.Effects {
		e := &w.result.Effects[i]
		out := &x.partOf(e.Key).out
		out.Txn.Effects, out.Txn.Subs = append(out.Txn.Effects, *e), append(out.Txn.Subs, int64(i))
		if out.Bytes += command.EffectSize(e); out.Bytes > maxParallelBytes {
			return pipeline.ErrNotStaged
		}
	}
	return nil
}

// effectBytes returns the size of the transaction's effects in all shards.
func (x *parallelTxn) effectBytes() (bytes int) {
	for i := range x.parts {
		bytes += x.parts[i].out.Bytes
	}
	return bytes
}

// close closes the snapshots that the evaluation has opened.
func (x *parallelTxn) close() {
	for i := range x.parts {
		x.parts[i].reader.close()
	}
}

func (x *parallelTxn) letGo() {
	for i := range x.parts {
		x.parts[i].letGo()
	}
}

// Abandon releases the latches of a transaction that has not reached any shard's log, and fails it
// with err.
func (x *parallelTxn) Abandon(err error) {
	x.letGo()
	x.fail(err)
}

// fail sends an error to the client.
func (x *parallelTxn) fail(err error) {
	if t := x.w.t; errors.Is(err, pipeline.ErrNotStaged) {
		err = &WrongRangeError{Shard: t.cfg.Shard, Descriptors: []*kvdpb.Descriptor{t.view().Desc}}
	}
	x.w.answer(err)
}

// The methods below implement eval.Reader and eval.Attacher. Each shard translates its own errors,
// so that the right replica is reported as corrupt.

func (x *parallelTxn) Head(key []byte) (mvcc.Head, error) {
	p := x.partOf(key)
	head, err := p.reader.Head(key)
	return head, p.t.ReadError(err)
}

func (x *parallelTxn) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	p := x.partOf(key)
	kv, err := p.reader.Get(key, rev)
	return kv, p.t.ReadError(err)
}

func (x *parallelTxn) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	p := x.partOf(span.Start)
	return p.t.ReadError(p.reader.Range(ctx, span, o, fn))
}

func (x *parallelTxn) Count(ctx context.Context, span keyspace.Span, rev int64) (int64, error) {
	p := x.partOf(span.Start)
	n, err := p.reader.Count(ctx, span, rev)
	return n, p.t.ReadError(err)
}

func (x *parallelTxn) Attachable(lease int64, key []byte) bool {
	return x.partOf(key).reader.Attachable(lease, key)
}
