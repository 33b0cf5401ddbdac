package router

import (
	"context"
	"errors"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// This file implements the anchor commit, which is used only below level 9. The anchor is the
// transaction's last shard in key order. All other shards log a prepare, and then the anchor logs
// the commit. If the anchor's response is lost, the gateway asks the anchor for the outcome.

const (
	// settleTimeout limits how long the gateway tries to send a transaction's outcome to its
	// shards. After that, the anchor's owner takes over.
	settleTimeout = 5 * time.Second
	// askEvery is the interval between queries for the outcome of a commit.
	askEvery = 20 * time.Millisecond
)

func (a *latchedTxn) anchor() *shardPart { return a.parts[len(a.parts)-1] }

// record returns the transaction's commit record, without the revision.
func (a *latchedTxn) record() *kvdpb.TxnRecord {
	r := &kvdpb.TxnRecord{Txn: a.id, Anchor: a.anchor().spans[0].GetStart()}
	for _, p := range a.parts[:len(a.parts)-1] {
		r.Participants = append(r.Participants, &kvdpb.KeySpan{Start: p.extent.Start, End: p.extent.End})
	}
	return r
}

// commitAtAnchor commits the evaluated transaction. An error of type *errAgain means that the
// attempt was aborted and can be retried.
func (a *latchedTxn) commitAtAnchor(ctx context.Context) (revision int64, err error) {
	record := a.record()
	if err := a.prepare(ctx, record); err != nil {
		a.abort(record)
		return 0, again(err)
	}
	if invariants.Enabled {
		a.checkPrepared()
	}
	p := a.anchor()
	m := a.request(p)
	m.Step = &kvdpb.PartRequest_Commit{Commit: &kvdpb.PartCommit{Record: record, Effects: p.effects}}
	reply, err := a.x.sendStep(ctx, p.extent, m, true)
	a.stopTouch()
	if auth.IsOld(err) {
		// The commit was rejected before it got a revision, so it can never be applied.
		a.abort(record)
		return 0, err
	}
	if err != nil {
		reply, err = a.outcome(ctx, record, err)
	}
	if err != nil {
		return 0, err
	}
	if reply.GetOutcome() != kvdpb.PartReply_COMMITTED {
		a.abort(record)
		return 0, &errAgain{shard.ErrLatchLost}
	}
	record.Revision = reply.GetRevision()
	a.settle(record)
	return record.Revision, nil
}

// prepare sends the prepare step, in parallel, to all of the transaction's shards except the last
// (the anchor), which gets the commit instead.
func (a *latchedTxn) prepare(ctx context.Context, record *kvdpb.TxnRecord) error {
	var group errgroup.Group
	for _, p := range a.parts[:len(a.parts)-1] {
		m := a.request(p)
		m.Step = &kvdpb.PartRequest_Prepare{Prepare: &kvdpb.PartPrepare{Prepared: &kvdpb.Prepared{
			Anchor: record.Anchor, Effects: p.effects, Participants: record.Participants,
		}}}
		group.Go(func() error {
			_, err := a.x.sendStep(ctx, p.extent, m, true)
			if err == nil {
				a.mu.Lock()
				p.prepared = true
				a.mu.Unlock()
			}
			return err
		})
	}
	return group.Wait()
}

// errForgotten means that the anchor, the shard that decides a transaction's commit, no longer
// remembers whether the transaction committed.
var errForgotten = errors.New("the anchor no longer knows whether the transaction committed")

// outcome finds out whether the transaction committed after its commit request failed with cause.
// It asks the anchor, the shard that decides the commit. It returns ABORTED only if the transaction
// never committed and never will, because the caller then runs the transaction again.
func (a *latchedTxn) outcome(ctx context.Context, record *kvdpb.TxnRecord, cause error) (*kvdpb.PartReply, error) {
	if hadNoEffect(cause) {
		// These errors guarantee that nothing was written.
		return &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED}, nil
	}
	for {
		reply, err := a.x.inquire(ctx, record, true)
		switch outcome := reply.GetOutcome(); {
		case outcome == kvdpb.PartReply_ABORTED && (reply.Horizon == nil || reply.GetHorizon() > a.anchor().floor):
			// The shard that decides the commit (the anchor) has no commit record. It may have
			// discarded the record, so the outcome is unknown. Send an abort anyway, which is safe
			// in both cases. If the transaction committed, all participants have already applied it
			// and ignore the abort.
			a.abort(record)
			return nil, &shard.AmbiguousError{Cause: errors.Join(cause, errForgotten)}
		case outcome != kvdpb.PartReply_PENDING:
			return reply, nil
		}
		if !timeutil.Sleep(ctx, askEvery) {
			// Time is up, so report an unknown outcome. The prepared shards will query the outcome
			// themselves, from the shard that decides the commit (the anchor).
			return nil, &shard.AmbiguousError{Cause: errors.Join(cause, err)}
		}
	}
}

// abort aborts an attempt whose commit was never sent, or is known never to apply.
func (a *latchedTxn) abort(record *kvdpb.TxnRecord) {
	a.stopTouch()
	a.release(a.parts[len(a.parts)-1:])
	if len(record.Participants) == 0 {
		return
	}
	a.x.tasks.run(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, settleTimeout)
		defer cancel()
		// Ignore the error. A participant that misses the abort asks for the outcome at the shard
		// that decides the commit (the anchor).
		_ = a.x.settle(ctx, &kvdpb.TxnRecord{Txn: a.id, Participants: record.Participants})
	})
}

// settle sends the commit decision to the participating shards in the background. It then tells the
// shard that holds the commit record (the anchor) that it can remove the record.
func (a *latchedTxn) settle(record *kvdpb.TxnRecord) {
	a.x.tasks.run(func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, settleTimeout)
		defer cancel()
		if a.x.settle(ctx, record) != nil {
			return
		}
		// Ignore the error. If this message is lost, the owner of the shard with the commit record
		// notifies the participants again and removes the record itself.
		_, _ = a.x.sendStep(ctx, keyspace.Key(record.Anchor), &kvdpb.PartRequest{
			Txn: record.Txn, Step: &kvdpb.PartRequest_Forget{Forget: &kvdpb.PartForget{}}}, true)
	})
}

// checkPrepared asserts that a cross-shard transaction is prepared on all other shards before the
// commit is sent to the last shard (the anchor).
func (a *latchedTxn) checkPrepared() {
	for _, p := range a.parts[:len(a.parts)-1] {
		invariants.Assert(p.prepared, "router: a transaction commits before its part %v is prepared", p.extent)
	}
}
