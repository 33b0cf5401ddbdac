package shard

import (
	"cmp"
	"context"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/shard/pipeline"
)

// History applies the source cluster's events, with their revisions, while this cluster is a
// standby.
//
// # Invariants
//
//  1. The shard has all of the source's events for its keys up to its last revision. Events at or
//     below that revision are skipped, so the caller may repeat a request whose outcome is unknown.
//  2. To keep that true, a request holds whole revisions with all their events for the shard. So it
//     must cover the shard's span, and the owner must serve all of it. A span that is being split
//     off would inherit the last revision without the events.
//  3. Only one request runs at a time. It holds the write latch of the whole shard until it is
//     applied, so splits, hand-overs and reads wait for it as for any write.
//  4. Under the latch, the owner checks the auth version with the sequencer. The version differs
//     for each standby session, and again after the cutover. So once a request without events has
//     returned, it proves that no earlier session can still write: its started requests have
//     applied, and new ones are rejected.
//
// holder.checkLatched asserts the latch of invariant 3. The other invariants depend on the source,
// and are covered by TestStandbyMatchesSourceAfterRandomWritesAndFaults (1),
// TestStandbyRejectsInconsistentSourceEvents (2) and
// TestStandbyRejectsEventsOfOutdatedMigrationSession (4).
//
// The pipeline takes such a write like any other, but asks for no revisions.
func (r *Replica) History(ctx context.Context, req *kvdpb.HistoryRequest) (*kvdpb.HistoryAnswer, error) {
	t := r.tenure.Load()
	if t == nil || !t.Serves() {
		return nil, r.notServing()
	}
	ended := make(chan error, 1)
	w := &standbyWrite{source: req, span: r.view.Load().Span}
	w.holder = holder{
		first: t, t: t, spans: []keyspace.Span{w.span}, latches: []latch.Latch{{Span: w.span, Write: true}},
		req: &Request{Ctx: ctx, Auth: req.GetAuth(), Done: func(_ *Reply, err error) { ended <- err }},
		out: pipeline.Write{Size: proto.Size(req)},
	}
	if err := t.pipeline.Admit(w.out.Size); err != nil {
		return nil, err
	}
	if err := t.latch(ctx, &w.guard, w.latches); err != nil {
		w.end(err)
	} else if err := w.evaluate(ctx); err != nil || len(w.out.Foreign) == 0 {
		w.letGo()
		w.respond(err)
	} else {
		w.send(w)
	}
	if err := <-ended; err != nil {
		return nil, err
	}
	_, revision := r.Applied()
	answer := &kvdpb.HistoryAnswer{Start: w.span.Start, End: w.span.End, Revision: revision}
	if w.hashed != nil {
		defer w.hashed.Close()
		var err error
		if answer.Hash, err = w.hashed.HashFrom(ctx, w.span.Intersect(keyspace.Users()), req.Hash.From, req.Hash.To); err != nil {
			return nil, t.ReadError(err)
		}
	}
	return answer, nil
}

// standbyWrite is a [Replica.History] request, which copies events of the source cluster to a
// standby, while it is in the write pipeline.
type standbyWrite struct {
	holder
	source *kvdpb.HistoryRequest
	// span is the shard's span when the request arrived.
	span keyspace.Span
	// hashed is the snapshot for a request that asks for a hash. It is taken under the latch, and
	// read after the latch is released.
	hashed *mvcc.Snapshot
}

// Applied implements pipeline.Sender.
func (w *standbyWrite) Applied() {
	for i := range w.out.Foreign {
		w.t.heads.Applied(w.out.Foreign[i].Revision, w.out.Foreign[i].Effects)
	}
	w.t.latches.Release(&w.guard)
}

// Respond implements pipeline.Sender.
func (w *standbyWrite) Respond(pipeline.Outcome) { w.respond(nil) }

// evaluate turns the source's events into effects, under the latch of the whole shard.
func (w *standbyWrite) evaluate(ctx context.Context) error {
	if err := cmp.Or(ctx.Err(), w.t.Serveable(w.spans)); err != nil {
		return err
	}
	g, err := w.t.Confirmed(ctx)
	if err != nil {
		return err
	}
	if g.Reading.AuthVersion != w.req.Auth {
		return ownership.ErrOldAuth
	}
	if err := w.fits(); err != nil {
		return err
	}
	if w.source.GetHash() != nil {
		w.hashed = w.t.store().NewSnapshot()
		return nil
	}
	last := w.first.appliedRevision()
	var events []*kvdpb.HistoryEvent
	for _, e := range w.source.GetEvents() {
		if e.GetRevision() > last && w.span.Contains(keyspace.User(e.GetKey())) {
			events = append(events, e)
		}
	}
	reader := latchedReader{t: w.t}
	defer reader.close()
	revisions, err := eval.History(&reader, events, w.source.GetExact())
	if err != nil {
		return w.first.ReadError(err)
	}
	w.out.Foreign = make([]command.Txn, len(revisions))
	writer := (&writers.Writer{Cause: kvdpb.HistoryWriter_STANDBY}).Append(nil)
	for i := range revisions {
		one := &w.out.Foreign[i]
		*one = command.Txn{Revision: revisions[i].Revision, Effects: revisions[i].Effects, Subs: revisions[i].Subs, Writer: writer}
		if len(revisions) == 1 {
			if err := reader.condense(ctx, one); err != nil {
				return w.first.ReadError(err)
			}
		}
		w.out.Bytes += command.TxnOverhead
		for j := range one.Effects {
			w.out.Bytes += command.EffectSize(&one.Effects[j]) + command.TxnOverhead
		}
	}
	if w.out.Bytes > maxEffectBytes {
		return rpctypes.ErrGRPCRequestTooLarge
	}
	return nil
}

// fits returns an error unless the events can be written to the shard in its current state.
func (w *standbyWrite) fits() error {
	complete := keyspace.Span{Start: w.source.GetStart(), End: w.source.GetEnd()}
	v := w.first.view()
	switch served := w.t.served.Load(); {
	case !w.t.Serves():
		return w.first.NotOwner()
	case !v.Span.Equal(w.span) || !served.Equal(v.Span):
		// A split has changed the keys that the owner serves.
		return ErrSpanMoving
	case !complete.ContainsSpan(v.Span):
		return &WrongRangeError{Shard: w.first.cfg.Shard, Descriptors: []*kvdpb.Descriptor{v.Desc}}
	}
	return nil
}
