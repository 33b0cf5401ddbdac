package shard

import (
	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// checkApplied asserts that applying the entries up to index changed the state only in permitted
// ways.
func (m *machine) checkApplied(before *shardstate.State, index uint64) {
	id := m.r.cfg.Shard
	invariants.Assert(m.r.applied.Load() == index,
		"shard %d: published index %d after applying %d", id, m.r.applied.Load(), index)
	invariants.Assert(m.published.Load() == m.LastRevision,
		"shard %d: published revision %d instead of %d", id, m.published.Load(), m.LastRevision)
	invariants.Assert(m.LastRevision >= before.LastRevision,
		"shard %d: the revision fell from %d to %d", id, before.LastRevision, m.LastRevision)
	if before.Desc != nil && !m.Span.Equal(before.Span) {
		invariants.Assert(m.Desc.GetGeneration() > before.Desc.GetGeneration(),
			"shard %d: the span changed to %v without a new generation", id, m.Span)
	}
	m.checkOwnership(before)
	m.checkMerge(before)
}

// checkOwnership asserts that the entries just applied kept the guarantees of package ownership,
// and that this replica serves only while the log allows it.
func (m *machine) checkOwnership(before *shardstate.State) {
	id, was, is := m.r.cfg.Shard, before.Ownership, m.Ownership
	if is.Epoch != was.Epoch {
		invariants.Assert(is.Epoch == was.Epoch+1 && !is.Serving && !is.Released && is.NextSeq == 0,
			"shard %d: ownership %+v follows %+v", id, is, was)
		invariants.Assert(is.MustWait || was.Epoch == 0 || was.Serving && (was.Released || was.Member == is.Member),
			"shard %d: ownership %+v does not wait for the read leases of %+v", id, is, was)
	} else {
		invariants.Assert(is.Member == was.Member && is.Incarnation == was.Incarnation && is.NextSeq >= was.NextSeq &&
			(is.Serving || !was.Serving) && (is.Released || !was.Released), "shard %d: ownership went from %+v to %+v", id, was, is)
	}
	if m.LastRevision != before.LastRevision {
		invariants.Assert(is.Epoch == was.Epoch && was.Serving && !was.Released && is.NextSeq > was.NextSeq,
			"shard %d: revision %d was written outside the sequence of a serving owner (%+v)", id, m.LastRevision, was)
	}
	if t := m.r.tenure.Load(); t != nil && t.Serves() {
		invariants.Assert(t.epoch == is.Epoch && is.Serving && !is.Released, "shard %d: epoch %d serves under %+v", id, t.epoch, is)
		invariants.Assert(m.Frozen == nil || t.frozen.Load(), "shard %d: epoch %d serves a frozen shard", id, t.epoch)
	}
}

// checkMerge asserts the merge invariants that can be checked within one shard. The file comment of
// shardstate/merge.go lists them. checkMerge detects changes by comparing pointers. That works
// because the state replaces its protobuf messages and never modifies them.
func (m *machine) checkMerge(before *shardstate.State) {
	id := m.r.cfg.Shard
	invariants.Assert(m.MergeFloor >= before.MergeFloor, "shard %d: merge attempt %d is no longer over", id, before.MergeFloor)
	if before.Frozen == nil && m.Frozen != nil {
		invariants.Assert(m.Frozen.Attempt > m.MergeFloor, "shard %d: frozen for attempt %d, which is over", id, m.Frozen.Attempt)
	}
	if attempt := m.Absorbing.GetBegin().GetAttempt(); before.Absorbing == nil && m.Absorbing != nil {
		invariants.Assert(attempt > m.MergeFloor, "shard %d: copying for attempt %d, which is over", id, attempt)
	}
	if before.Frozen != nil {
		invariants.Assert(m.LastRevision == before.LastRevision && m.Desc == before.Desc, "shard %d: changed while frozen", id)
		invariants.Assert(before.Frozen.SurrenderedIn == 0 || m.Frozen == before.Frozen, "shard %d: its surrender was undone", id)
	}
	if m.Frozen != nil {
		invariants.Assert(len(m.Txns.Prepared)+len(m.Txns.Records) == 0,
			"shard %d: frozen with %d undecided transactions and %d records", id, len(m.Txns.Prepared), len(m.Txns.Records))
	}
	sealed := before.Absorbing.GetSeal() != nil
	invariants.Assert(!sealed || m.Absorbing == nil || m.Absorbing == before.Absorbing, "shard %d: a sealed copy changed", id)
	if before.Desc != nil && !before.Span.ContainsSpan(m.Span) {
		invariants.Assert(sealed && len(m.Txns.Prepared) == 0 && m.LastRevision >= before.Absorbing.Seal.GetRevision(),
			"shard %d: grew to %v without a sealed copy, or with an undecided transaction", id, m.Span)
	}
	invariants.Assert(m.Pending == nil || m.Absorbing == nil && m.Frozen == nil, "shard %d: splits and merges at once", id)
}

// checkLatched asserts that the request's write latches have not been released.
func (w *holder) checkLatched() { w.t.latches.CheckHeld(w.latches) }

// checkEffects asserts that a write changes only keys that it has latched for writing.
func (w *holder) checkEffects() {
	covered := latch.CoverageOf(w.latches)
	for _, e := range w.out.Txn.Effects {
		invariants.Assert(covered.WritesKey(e.Key), "shard %d: %q is written without its latch", w.t.cfg.Shard, e.Key)
	}
}

// checkNothingPrepared asserts that no cross-shard transaction is prepared and undecided when a
// write applies (see package txn). It runs on the apply goroutine. The check is skipped
// once the ownership has ended, because the replica may then learn of the write from a snapshot
// with a later state.
func (t *tenure) checkNothingPrepared() {
	invariants.Assert(t.Over() || len(t.r.fsm.Txns.Prepared) == 0,
		"shard %d: a write applied while %d transactions are undecided", t.cfg.Shard, len(t.r.fsm.Txns.Prepared))
}

// checkEvents asserts that writes are within the shard's span, and apply in revision order after
// the given revision.
func (m *machine) checkEvents(events []Event, after int64) {
	last := after
	for _, e := range events {
		invariants.Assert(e.Revision > after && e.Revision >= last,
			"shard %d: revision %d applied after %d", m.r.cfg.Shard, e.Revision, last)
		invariants.Assert(m.Span.Contains(e.KV.Key), "shard %d: key %q applied outside %v", m.r.cfg.Shard, e.KV.Key, m.Span)
		last = e.Revision
	}
}

// checkReply asserts that a linearizable read returns nothing newer than its revision.
func (r *read) checkReply(reply *Reply) {
	for _, kv := range reply.Range.GetKvs() {
		checkKey(kv, reply.Revision)
	}
}

func checkKey(kv *mvccpb.KeyValue, revision int64) {
	invariants.Assert(kv.ModRevision <= revision, "shard: a read at revision %d returns %q at revision %d", revision, kv.Key, kv.ModRevision)
}

// checkedSink checks the keys that go to a sink instead of the reply.
type checkedSink struct {
	eval.Sink
	revision int64
}

func (s checkedSink) Add(kv *mvccpb.KeyValue) {
	checkKey(kv, s.revision)
	s.Sink.Add(kv)
}
