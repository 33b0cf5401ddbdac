package txn

import (
	"time"

	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/version"
)

// The files anchor*.go implement the anchor commit. Coordinators use it only below compatibility
// level 9. An owner must also finish the anchor commits that it finds in its store.
//
// # The protocol
//
// A coordinator (package router) latches all spans of a transaction, shard by shard in key order,
// and evaluates the transaction under those latches. Every shard except the last then logs a
// Prepare with its effects. The last shard, the anchor, commits: its entry holds the revision, its
// own effects and the transaction's record, and is the commit point. The other shards (the
// participants) are notified afterward, and each logs the outcome (its decision). A shard that the
// transaction only compares or reads also prepares, because its latches must hold until the commit,
// even if its owner changes.
//
// # Invariants
//
//  1. Prepare and commit need the latches under which the transaction was evaluated, granted in
//     this tenure. Latches are never granted twice for the same transaction ID. So once the
//     anchor's latches are released without a commit, the transaction can never commit.
//  2. A prepared part holds its latches until its decision is applied. They belong to the
//     replicated state: a new tenure takes them before it serves.
//  3. A Prepare goes into the log behind every write that has asked for a revision. While one is
//     undecided, no write or anchor commit of this shard requests a revision. Other Prepares
//     continue, or two transactions could wait for each other. A commit waits only for transactions
//     whose anchor has higher keys, so there is no cycle.
//  4. Decisions are applied in revision order. A revision is requested after all parts are
//     prepared, so a part's revision is above the highest revision that this owner knew before the
//     part was prepared (the part's floor). A decision is sent once no undecided part has a floor
//     below its revision. That check and the queuing of the decision happen under one lock.
//  5. A transaction without a record is aborted only by an entry in the anchor's log, and only if
//     its commit is not in the pipeline.
//  6. A record is removed (forgotten) only when every participant has applied the outcome in its
//     own log.
//  7. A shard stops serving for a merge only when it has no records (6), and it commits nothing
//     once it has given up its keys. So if a part is still undecided then, and that shard is its
//     anchor, the transaction has not committed and never will. The shard that is to absorb those
//     keys aborts such parts itself, as an exception to 5. No shard responds for the anchor until
//     the keys are absorbed, and undecided parts would block the merge.
//  8. A missing record does not prove that the transaction never committed. That is enough for a
//     participant that is still undecided (6), but not for the coordinator, which would run the
//     transaction again. So the anchor also reports a revision (the horizon) above which it
//     remembers every commit whose record was removed (ForgottenCommits). A commit gets a revision
//     above the floor that the anchor reported with the latches. The coordinator retries only if
//     horizon <= floor.
//
// Assertions check the latches of 1 and 2 (part.checkLatched) and the order of 3. Every build
// rejects a decision that violates 4. The rest involves other shards or owners, and is covered by
// tests/model/commit.pml and by these scripts in shard/testdata: txn_owner_change (2), txn_order
// (4), txn_anchor (5), merge_anchor_surrendered (7) and txn_forgotten (6, 8).
//
// The latches of an unprepared part are released when the coordinator's member is lost, or when the
// coordinator is silent for LatchTimeout. A coordinator that aborts releases its latches, including
// those that it is still waiting for. A prepared part whose decision is overdue queries the anchor,
// and the anchor's owner removes leftover records (Recover).
//
// Rejected alternative: anchoring at the shard with the most effects. Only a fixed order of anchors
// prevents a deadlock between shards whose writes wait for undecided parts.

func (x *Table) doPrepare(req *Request, prepared *kvdpb.Prepared) {
	canCommit := x.canCommit()
	x.mu.Lock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p != nil && p.phase == partPrepared && req.Part.GetEpoch() == x.env.Epoch {
		x.mu.Unlock()
		x.reply(req, &kvdpb.PartReply{})
		return
	}
	if p = x.latchedLocked(req); p == nil || !canCommit {
		x.mu.Unlock()
		req.Done(nil, ErrLatchLost)
		return
	}
	if len(x.mu.groups) > 0 {
		x.delayPrepareLocked(req, prepared)
		x.mu.Unlock()
		return
	}
	if err := p.admits(prepared.GetEffects()); err != nil {
		x.mu.Unlock()
		req.Done(nil, err)
		return
	}
	p.prepared = &kvdpb.Prepared{
		Txn: req.Part.GetTxn(), Anchor: prepared.GetAnchor(), Spans: p.latch.GetSpans(),
		Effects: prepared.GetEffects(), Participants: prepared.GetParticipants(), Leases: p.latch.GetLeases(),
	}
	if x.env.Level() >= version.Level3 {
		p.prepared.Writer = req.Writer.Append(nil)
	}
	p.phase, p.req, p.since = partPreparing, req, time.Now()
	p.timer.Stop()
	x.mu.Unlock()
	if invariants.Enabled {
		p.checkLatched()
	}
	x.send(x.prepareStep(p))
}

// delayPrepareLocked makes a Prepare wait for the commit groups that the shard has admitted. No
// further group is admitted meanwhile.
func (x *Table) delayPrepareLocked(req *Request, prepared *kvdpb.Prepared) {
	x.mu.delayedPrepares++
	x.mu.afterGroups = append(x.mu.afterGroups, func() {
		x.doPrepare(req, prepared)
		x.mu.Lock()
		defer x.mu.Unlock()
		x.mu.delayedPrepares--
	})
}

func (x *Table) resumePreparesLocked() {
	for _, prepare := range x.mu.afterGroups {
		x.env.Go(prepare)
	}
	x.mu.afterGroups = nil
}

func (x *Table) prepareStep(p *part) pipeline.Step {
	return pipeline.Step{Prepare: p.prepared, Hold: &p.hold, Done: func(err error) {
		if err != nil {
			x.prepareFailed(p, err)
			return
		}
		x.prepareApplied(p)
	}}
}

func (x *Table) prepareApplied(p *part) {
	x.mu.Lock()
	p.phase = partPrepared
	p.floor = x.mu.learned
	req := p.req
	x.abortSurrenderedLocked()
	x.mu.Unlock()
	x.reply(req, &kvdpb.PartReply{})
	x.Recover()
}

// prepareFailed releases the latches of a transaction whose Prepare is not in the log, and returns
// err to the coordinator.
func (x *Table) prepareFailed(p *part, err error) {
	x.remove(p)
	p.unlatch()
	p.req.Done(nil, err)
}

// NeighborSurrendered is called when the right neighbor has given up its keys (span) in a merge.
// The neighbor can no longer commit the cross-shard transactions whose outcome it was to decide. So
// this shard aborts those transactions, both those that are prepared here now and those that
// prepare later (invariant 7 of anchor.go).
func (x *Table) NeighborSurrendered(span keyspace.Span) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.surrendered = &span
	x.abortSurrenderedLocked()
}

func (x *Table) abortSurrenderedLocked() {
	if x.mu.surrendered == nil || x.mu.closed {
		return
	}
	for _, p := range x.mu.byID {
		if p.phase == partPrepared && !p.decided && x.mu.surrendered.Contains(p.prepared.GetAnchor()) {
			x.decideLocked(p, 0)
		}
	}
	x.sendDueLocked()
}
