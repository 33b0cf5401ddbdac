package shard

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// txnParts tracks the cross-shard transactions in which this shard takes part, for one period of
// ownership ([tenure]). A transaction's latches and writes in one shard are called a part. This
// type implements the general commit protocol (anchor commit). The parts of parallel commits
// ([groupPart]) are in the same table.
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
//     remembers every commit whose record was removed (forgottenCommits). A commit gets a revision
//     above the floor that the anchor reported with the latches. The coordinator retries only if
//     horizon <= floor.
//
// Assertions check the latches of 1 and 2 (holder.checkLatched) and the order of 3. Every build
// rejects a decision that violates 4. The rest involves other shards or owners, and is covered by
// tests/model/commit.pml and by these scripts in testdata: txn_owner_change (2), txn_order (4),
// txn_anchor (5), merge_anchor_surrendered (7) and txn_forgotten (6, 8).
//
// The latches of an unprepared part are released when the coordinator's member is lost, or when the
// coordinator is silent for partTimeout. A coordinator that aborts releases its latches, including
// those that it is still waiting for. A prepared part whose decision is overdue queries the anchor,
// and the anchor's owner removes leftover records (recover).
//
// Rejected alternative: anchoring at the shard with the most effects. Only a fixed order of anchors
// prevents a deadlock between shards whose writes wait for undecided parts.
type txnParts struct {
	t *tenure
	// applied is the replicated state. Only the apply goroutine may access it.
	applied *shardstate.TxnTable
	// forgotten remembers the commits whose records were removed. It belongs to the replica, and
	// outlives this period of ownership.
	forgotten *forgottenCommits
	// unapplied is set while the commit of a group is queued or in flight.
	unapplied atomic.Pointer[stagedWrites]
	// began is when this period of ownership began. blocking counts the transactions whose outcome
	// other shards have failed to report for a long time (txnPart.awaited).
	began    time.Time
	blocking atomic.Int32

	mu struct {
		sync.Mutex
		closed bool
		// dismissed is set once the owner stops granting latches to transaction coordinators,
		// because it is handing the shard over.
		dismissed bool
		byID      map[string]*txnPart
		// groups has the commit group whose turn it is, and those that wait for theirs.
		groups []*txnPart
		// afterGroups has the Prepare steps that wait for these groups. delayedPrepares counts them
		// until they have run.
		afterGroups     []func()
		delayedPrepares int
		// learned is the highest commit revision of any cross-shard transaction that this owner has
		// seen so far.
		learned int64
		// records holds the outcomes of the transactions that this shard has decided (as their
		// anchor), until a Forget step removes them.
		records map[string]*settling
		// surrendered is the span that the right neighbor has given up in a merge, or nil.
		surrendered *keyspace.Span
		// recovering is set while the recover goroutine is running.
		recovering bool
	}
}

type partPhase uint8

const (
	partLatching partPhase = iota
	partLatched
	partReserved
	partPreparing
	partPrepared
	partCommitting
)

// txnPart is the state of one cross-shard transaction in this shard: its latches, its phase and its
// prepared writes.
type txnPart struct {
	x  *txnParts
	id string
	// w holds the transaction's latches. If this shard commits the transaction (as its anchor), w
	// also carries the commit through the write pipeline.
	w     holder
	latch *kvdpb.PartLatch

	// Guarded by txnParts.mu.
	phase partPhase
	// req is the coordinator's pending request. It gets its response when the transaction's current
	// phase, such as latching or preparing, is complete.
	req      *Request
	deadline time.Time
	timer    *time.Timer
	// unwatch stops monitoring the member that coordinates the transaction. orphan is set if the
	// coordinating member was lost.
	unwatch  func() bool
	orphan   bool
	prepared *kvdpb.Prepared
	since    time.Time
	// hold blocks the shard's queued writes while the transaction is prepared, so that they request
	// no revisions. floor is a revision that is known to be lower than the transaction's commit
	// revision.
	hold  pipeline.Hold
	floor int64
	// decided is set once the transaction's outcome is known. sent is set once that decision is in
	// the write pipeline. lazy is set if the decision may wait for the shard's next log entry.
	decided, sent, lazy bool
	revision            int64
	waiting             []*Request
	// awaited identifies the shards that have been queried for the transaction's outcome for a long
	// time without a result. It has one key from each of those shards.
	awaited [][]byte

	// aborted is set if a group was aborted while its part was on the way into the log.
	aborted bool

	// group is set if the part belongs to a commit group that began in this epoch.
	group *groupPart
	// users counts the part itself, and the groups that have borrowed its latches.
	users atomic.Int32
}

func newPart(x *txnParts, id string) *txnPart {
	p := &txnPart{x: x, id: id}
	p.w.first, p.w.t = x.t, x.t
	p.users.Store(1)
	return p
}

// granted reports whether the part has its latches, and has not begun to prepare or commit.
func (p *txnPart) granted() bool { return p.phase == partLatched || p.phase == partReserved }

// letGo releases a granted part that was removed from the table, or returns borrowed latches.
func (p *txnPart) letGo() {
	if p.group != nil {
		p.x.t.pipeline.Unreserve(&p.hold)
		p.endTurn()
	} else if p.users.Add(-1) == 0 {
		p.w.letGo()
	}
}

// settling is the recorded outcome of a cross-shard transaction that some participating shards may
// not have applied yet.
type settling struct {
	record *kvdpb.TxnRecord
	since  time.Time
}

// partTimeout is how long a cross-shard transaction that has not prepared keeps its latches if its
// coordinator sends nothing. Coordinators send several keep-alives within this time.
const partTimeout = 3 * time.Second

// maxTxnID is the maximum length of a transaction ID, in bytes.
const maxTxnID = 64

// init loads the prepared transactions and the transaction records from the replicated state, and
// latches the prepared keys again. It runs on the apply goroutine, before the new owner starts.
func (x *txnParts) init(t *tenure, state *shardstate.TxnTable, span keyspace.Span) {
	x.t, x.applied, x.forgotten = t, state, &t.r.fsm.forgotten
	x.began = time.Now()
	x.mu.byID = make(map[string]*txnPart)
	x.mu.records = make(map[string]*settling)
	for id, r := range state.Records {
		if span.Contains(r.GetAnchor()) {
			x.mu.records[id] = &settling{record: r}
		}
	}
	for id, prepared := range state.Prepared {
		p := newPart(x, id)
		p.phase, p.prepared = partPrepared, prepared
		p.setSpans(prepared.GetSpans(), prepared.GetLeases())
		if prepared.Staged != nil {
			p.setSpans(p.stagedKeys(), prepared.GetLeases())
		}
		// This cannot block: the latches of the prepared transactions did not conflict under the
		// previous owner, and no other request holds a latch yet.
		if t.latches.Acquire(&p.w.guard, p.w.latches, p) != latch.Granted {
			t.log.DPanic("latches of prepared transactions conflict")
		}
		t.pipeline.Hold(&p.hold)
		x.mu.byID[id] = p
	}
}

func (p *txnPart) setSpans(spans []*kvdpb.KeySpan, leases []int64) {
	p.w.leases = leases
	p.w.spans = shardstate.SpansOf(spans)
	p.w.latches = make([]latch.Latch, len(spans))
	for i, s := range spans {
		p.w.latches[i] = latch.Latch{Span: p.w.spans[i], Write: s.GetWrite()}
	}
	p.w.latches = leaseLatches(p.w.latches, leases)
}

// doPart serves a step of a cross-shard transaction.
func (t *tenure) doPart(req *Request) {
	x := &t.parts
	if t.frozen.Load() {
		x.answerFrozen(req)
		return
	}
	if n := len(req.Part.GetTxn()); n == 0 || n > maxTxnID {
		req.Done(nil, rpctypes.ErrGRPCInvalidClientAPIVersion)
		return
	}
	switch s := req.Part.GetStep().(type) {
	case *kvdpb.PartRequest_Acquire:
		x.doAcquire(req, s.Acquire)
	case *kvdpb.PartRequest_Stage:
		x.doStage(req, s.Stage)
	case *kvdpb.PartRequest_Probe:
		x.doProbe(req, s.Probe)
	case *kvdpb.PartRequest_Latch:
		x.doLatch(req, s.Latch)
	case *kvdpb.PartRequest_Decide:
		x.doDecide(req, s.Decide)
	case *kvdpb.PartRequest_Inquire:
		x.doInquire(req, s.Inquire)
	case *kvdpb.PartRequest_Forget:
		x.forget(string(req.Part.GetTxn()), s.Forget.GetLazy())
		t.replyPart(req, &kvdpb.PartReply{})
	case *kvdpb.PartRequest_Scan:
		x.doScan(req, s.Scan)
	case *kvdpb.PartRequest_Prepare:
		t.traffic.writes.Add(1)
		x.doPrepare(req, s.Prepare.GetPrepared())
	case *kvdpb.PartRequest_Commit:
		t.traffic.writes.Add(1)
		x.doCommit(req, s.Commit)
	case *kvdpb.PartRequest_Confirm:
		x.doConfirm(req, s.Confirm)
	case *kvdpb.PartRequest_Touch:
		x.doTouch(req)
	case *kvdpb.PartRequest_Release:
		x.doRelease(req)
	default:
		req.Done(nil, rpctypes.ErrGRPCInvalidClientAPIVersion)
	}
}

func (t *tenure) replyPart(req *Request, m *kvdpb.PartReply) {
	m.Epoch = t.epoch
	req.Done(&Reply{Part: m, Revision: m.GetRevision(), Applied: t.appliedIndex(), Generation: t.view().Generation()}, nil)
}

// latchedLocked returns the state of the request's transaction, if the transaction got its latches
// in this epoch and has not begun to prepare or commit. Otherwise it returns nil.
func (x *txnParts) latchedLocked(req *Request) *txnPart {
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p == nil || p.phase != partLatched || req.Part.GetEpoch() != x.t.epoch || x.mu.closed {
		return nil
	}
	return p
}

// take removes the request's transaction from the table and returns it, if the transaction holds
// its latches and has not begun to prepare or commit. The caller must release the latches.
func (x *txnParts) take(req *Request) *txnPart {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p == nil || !p.granted() || req.Part.GetEpoch() != x.t.epoch || x.mu.closed {
		return nil
	}
	x.removeLocked(p)
	return p
}

// doRelease releases the latches that a transaction's coordinator holds or is waiting for. The
// request normally names the ownership epoch that granted the latches. It has no epoch if the
// coordinator gave up while waiting. The latches may have been granted at the same moment, so they
// are released in that case too.
func (x *txnParts) doRelease(req *Request) {
	x.mu.Lock()
	p := x.latchedLocked(req)
	if p == nil && req.Part.GetEpoch() == 0 && !x.mu.closed {
		if p = x.mu.byID[string(req.Part.GetTxn())]; p != nil && p.phase > partReserved {
			p = nil
		}
	}
	latched := p != nil && p.granted()
	if p != nil {
		// Remove the transaction from the table. If it is still waiting for its latches,
		// txnPart.begin will notice the removal once they are granted, and release them.
		x.removeLocked(p)
	}
	x.mu.Unlock()
	if latched {
		p.letGo()
	}
	x.t.replyPart(req, &kvdpb.PartReply{})
}

func (x *txnParts) remove(p *txnPart) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.removeLocked(p)
}

func (x *txnParts) removeLocked(p *txnPart) {
	if x.mu.byID[p.id] == p {
		delete(x.mu.byID, p.id)
	}
	x.setAwaitedLocked(p, nil)
	p.stopWaiting()
}

// stopWaiting stops monitoring the coordinator.
func (p *txnPart) stopWaiting() {
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.unwatch != nil {
		p.unwatch()
	}
}

// doLatch handles a coordinator's request for latches, which is the first step of a cross-shard
// transaction in this shard.
func (x *txnParts) doLatch(req *Request, l *kvdpb.PartLatch) {
	p := newPart(x, string(req.Part.GetTxn()))
	p.latch, p.req, p.w.req = l, req, req
	p.setSpans(l.GetSpans(), l.GetLeases())
	for i := range p.w.spans {
		if p.w.spans[i].Empty() || !keyspace.All().ContainsSpan(p.w.spans[i]) {
			req.Done(nil, rpctypes.ErrGRPCEmptyKey)
			return
		}
		p.w.out.Size += len(p.w.spans[i].Start) + len(p.w.spans[i].End)
	}
	if err := x.t.pipeline.Admit(p.w.out.Size); err != nil {
		req.Done(nil, err)
		return
	}
	err := x.t.Serveable(p.w.spans)
	if err == nil && (!x.canCommit() || !x.add(p)) {
		err = ErrLatchLost
	}
	if err != nil {
		x.t.pipeline.Discharge(p.w.out.Size)
		req.Done(nil, err)
		return
	}
	if x.t.Level() >= version.Level9 || !x.t.pipeline.Gate(p.register) {
		p.register()
	}
}

// register makes sure that this shard may attach keys to the client leases that the transaction
// uses (see [attachments]). It then acquires the transaction's latches.
func (p *txnPart) register() {
	p.x.t.attachments.ensure(p.w.leases, p.w.spans, func(refused bool, err error) {
		if err != nil {
			p.refuse(err)
			return
		}
		p.w.refused = refused
		p.acquire()
	})
}

func (p *txnPart) acquire() {
	switch p.w.acquireLatches(p) {
	case latch.Closed:
		p.refuse(p.x.t.NotOwner())
	case latch.Granted:
		p.beginOnWorker()
	}
}

func (p *txnPart) latchWaitCanceled(err error) { p.refuse(err) }

// add inserts a new transaction into the table. It returns false if this replica's ownership has
// ended, or if the shard already has an entry or a recorded outcome for the transaction.
func (x *txnParts) add(p *txnPart) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed || x.mu.byID[p.id] != nil || x.mu.records[p.id] != nil {
		return false
	}
	x.mu.byID[p.id] = p
	return true
}

// refuse fails a transaction's latch request with err, and removes the transaction from the table.
// The transaction must hold no latches.
func (p *txnPart) refuse(err error) {
	p.x.remove(p)
	p.w.t.pipeline.Discharge(p.w.out.Size)
	p.req.Done(nil, err)
}

// Latched implements latch.Waiter.
func (p *txnPart) Latched(_ *latch.Guard, ok bool) {
	p.w.endLatchWait()
	if !ok {
		p.refuse(p.w.first.NotOwner())
		return
	}
	p.beginOnWorker()
}

// beginOnWorker is called once the transaction holds its latches. Its scans will use only the store.
func (p *txnPart) beginOnWorker() { p.x.t.afterApplied(p.w.spans, p.begin) }

// begin reads the values that the coordinator's latch request asked for, and responds to that
// request. It also starts the timer that releases the latches if the coordinator falls silent.
func (p *txnPart) begin() {
	err := p.req.Ctx.Err()
	if err == nil {
		// The owner may have stopped serving the keys for a split while the transaction waited for
		// its latches.
		err = p.w.t.Serveable(p.w.spans)
	}
	reply := &kvdpb.PartReply{Floor: p.w.t.r.fsm.published.Load()}
	if err == nil {
		err = p.read(reply)
	}
	if err == nil {
		err = p.attachable(reply)
	}
	if err != nil {
		p.w.t.latches.Release(&p.w.guard)
		p.refuse(p.w.first.ReadError(err))
		return
	}
	x := p.x
	x.mu.Lock()
	closed := x.mu.closed || x.mu.dismissed || x.mu.byID[p.id] != p
	if !closed {
		p.phase = partLatched
		p.watchCoordinatorLocked(p.req.Session)
	}
	x.mu.Unlock()
	if closed {
		// This replica's ownership is ending or has ended, or the coordinator has given up.
		p.w.t.latches.Release(&p.w.guard)
		p.refuse(p.w.first.NotOwner())
		return
	}
	p.w.t.replyPart(p.req, reply)
}

// expire releases a transaction's latches if its coordinator has sent nothing until the deadline.
func (x *txnParts) expire(p *txnPart) {
	x.mu.Lock()
	if x.mu.byID[p.id] != p || !p.granted() || x.mu.closed {
		x.mu.Unlock()
		return
	}
	if left := time.Until(p.deadline); left > 0 {
		p.timer.Reset(left)
		x.mu.Unlock()
		return
	}
	x.removeLocked(p)
	x.mu.Unlock()
	x.t.counters.expired.Add(1)
	p.letGo()
}

// orphaned handles the loss of the member that coordinates a transaction. If the transaction has
// not prepared, its latches are released. If it has, the shard soon queries its outcome. If the
// coordinator is in fact still running, its attempt fails and it retries.
func (x *txnParts) orphaned(p *txnPart) {
	x.mu.Lock()
	p.orphan = true
	p.deadline = time.Time{}
	if p.group != nil {
		p.deadline = time.Now().Add(x.t.cfg.scaled(reconnectGrace))
	}
	x.mu.Unlock()
	x.expire(p)
}

// dismiss releases the latches of all cross-shard transactions that have not prepared, and rejects
// those that are still waiting for latches. It is called when the owner hands the shard over.
func (x *txnParts) dismiss() {
	x.mu.Lock()
	x.mu.dismissed = true
	var latched []*txnPart
	for _, p := range x.mu.byID {
		if p.phase == partLatched && !x.mu.closed {
			x.removeLocked(p)
			latched = append(latched, p)
		}
	}
	x.mu.Unlock()
	for _, p := range latched {
		p.letGo()
	}
}

func (x *txnParts) doTouch(req *Request) {
	x.mu.Lock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	epoch := req.Part.GetEpoch()
	held := p != nil && p.granted() && (epoch == 0 || epoch == x.t.epoch) && !x.mu.closed
	if held {
		p.deadline = time.Now().Add(x.t.cfg.waits.latch)
	}
	x.mu.Unlock()
	if !held {
		req.Done(nil, ErrLatchLost)
		return
	}
	x.t.replyPart(req, &kvdpb.PartReply{})
}

// doConfirm finishes a read-only cross-shard transaction in this shard, and releases its latches.
// The coordinator requested the transaction's revision while it held all latches. So only a
// different owner of this shard could have changed the keys up to that revision. doConfirm rules
// that out by checking the read lease.
func (x *txnParts) doConfirm(req *Request, c *kvdpb.PartConfirm) {
	s := stampOf(c)
	x.t.readLease.observe(s)
	x.t.readLease.ensure(req.Ctx, s, func(err error) {
		p := x.take(req)
		switch {
		case p == nil:
			err = ErrLatchLost
		case err == nil && !x.t.Serves():
			err = x.t.NotOwner()
		}
		if p != nil {
			p.letGo()
		}
		if err != nil {
			req.Done(nil, err)
			return
		}
		x.t.replyPart(req, &kvdpb.PartReply{Revision: c.GetRevision()})
	})
}

// close is called when this replica's ownership has ended. It stops the transactions' timers, and
// fails the requests that wait for a decision to be logged. The write pipeline itself fails the
// steps that are queued in it.
func (x *txnParts) close() {
	x.mu.Lock()
	x.mu.closed = true
	var told []*Request
	for _, p := range x.mu.byID {
		p.stopWaiting()
		told = append(told, p.waiting...)
		p.waiting = nil
	}
	for ; len(x.mu.groups) > 1; x.mu.groups = x.mu.groups[:len(x.mu.groups)-1] {
		told = append(told, x.mu.groups[len(x.mu.groups)-1].req)
	}
	x.resumePreparesLocked()
	x.mu.Unlock()
	for _, req := range told {
		req.Done(nil, x.t.NotOwner())
	}
}

// settled waits until the shard has no cross-shard transactions. The caller has latched the whole
// shard, so no new one can start.
func (x *txnParts) settled(ctx context.Context) error {
	for {
		x.mu.Lock()
		left := len(x.mu.records)
		for _, p := range x.mu.byID {
			if p.phase >= partPreparing {
				left++
			}
		}
		x.mu.Unlock()
		if left == 0 {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%d transactions are not settled: %w", left, ctx.Err())
		}
		// Wake the pipeline, because queuing the removal of a transaction record (Forget) does not
		// wake it.
		x.t.pipeline.Kick()
		timeutil.Sleep(ctx, settlePace)
	}
}

// attachable adds to the reply the client leases that the transaction may attach keys to. The shard
// needs each lease's permission for that, called a registration (see [attachments]). If the shard
// has lost a registration meanwhile, attachable returns ErrLatchLost, so that the coordinator
// restarts the transaction.
func (p *txnPart) attachable(reply *kvdpb.PartReply) error {
	hull := hullOf(p.w.spans)
	for _, id := range p.w.leases {
		if p.w.t.attachments.covers(id, hull) {
			reply.Leases = append(reply.Leases, id)
		} else if !p.w.refused {
			return ErrLatchLost
		}
	}
	return nil
}
