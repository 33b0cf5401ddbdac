package shard

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// txnParts are the cross-shard transactions that a tenure takes part in (anchor commit). The staged
// parts of parallel commits are in the same table (commitGroup).
//
// # The protocol
//
// A coordinator (package router) latches all spans of a transaction, shard by shard in key order,
// and evaluates the transaction under those latches. Every shard except the last then logs a
// Prepare with its effects. The last shard, the anchor, commits: its entry holds the revision, its
// own effects and the transaction's record, and is the commit point. The participants are notified
// afterward. A shard that the transaction only compares or reads also prepares, because its latches
// must hold until the commit, even if its owner changes.
//
// # Invariants
//
//  1. Prepare and commit need the latches under which the transaction was evaluated, granted in
//     this tenure. Latches are never granted twice for the same transaction ID. So once an anchor's
//     latch is released without a commit, the transaction can never commit.
//  2. From a Prepare to the apply of its decision its latches are held. They
//     belong to the replicated state: a new tenure takes them before it serves.
//  3. A Prepare goes into the log behind every write that has asked for a revision. While one is
//     undecided, no write or anchor commit of this shard requests a revision. Other Prepares
//     continue, or two transactions could wait for each other. A commit waits only for transactions
//     whose anchor is further right, so there is no cycle.
//  4. Decisions are applied in revision order. A revision is requested after all parts are
//     prepared, so a part's revision is above its floor: the highest revision learned here before
//     the part was prepared. A decision is sent once no undecided part has a floor below its
//     revision. That check and the queuing of the decision happen under one lock.
//  5. A transaction without a record is aborted only by an entry in the anchor's log, and only if
//     its commit is not in the pipeline.
//  6. A record is forgotten only when every participant has applied the outcome,
//     as its own log says.
//  7. A shard freezes without records (6), and once it has surrendered it commits nothing. So a
//     part that is undecided then, and anchored there, has not committed and never will. The shard
//     that is to absorb those keys aborts such parts itself, as an exception to 5. No shard
//     responds for the anchor until the keys are absorbed, and undecided parts would block that.
//  8. A missing record does not prove that the transaction never committed. That is enough for a
//     participant that is still undecided (6), but not for the coordinator, which would run the
//     transaction again. So the anchor also reports a horizon, above which it remembers every
//     commit that it forgot (forgottenCommits). A commit gets a revision above the floor that the
//     anchor reported with the latches. The coordinator retries only if horizon <= floor.
//
// Assertions check the latches of 1 and 2 (holder.checkLatched) and the order of 3. Every build
// rejects a decision that violates 4. The rest involves other shards or owners, and is covered by
// tests/model/commit.pml and by these stories in testdata: txn_owner_change (2), txn_order (4),
// txn_anchor (5), merge_anchor_surrendered (7) and txn_forgotten (6, 8).
//
// The latches of an unprepared part are released when the coordinator's member is lost, or when the
// coordinator is silent for partTimeout. A coordinator that aborts releases its latches, including
// those that it is still waiting for. A prepared part whose decision is overdue queries the anchor,
// and the anchor's owner removes leftover records (recover).
//
// Rejected alternative: anchoring at the shard with the most effects. Only a fixed order of anchors
// prevents a deadlock between held queues.
type txnParts struct {
	t *tenure
	// applied is the replicated state. Only the apply goroutine may access it.
	applied *shardstate.TxnTable
	// forgotten belongs to the replica, and outlives the tenure.
	forgotten *forgottenCommits
	// acknowledged is the done channel of the last parallel commit, until its decision is applied.
	acknowledged atomic.Pointer[chan struct{}]
	// began is when the tenure began. blocking counts the parts whose awaited is set.
	began    time.Time
	blocking atomic.Int32

	mu struct {
		sync.Mutex
		closed bool
		// dismissed is set once the tenure no longer grants latches to coordinators.
		dismissed bool
		byID      map[string]*txnPart
		// learned is the highest revision in any decision so far.
		learned int64
		// records holds the outcomes of transactions anchored here, until a Forget removes them.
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
	partPreparing
	partPrepared
	partCommitting
)

// txnPart is one transaction's part in this shard.
type txnPart struct {
	x  *txnParts
	id string
	// w holds the latches, and takes the commit of an anchor through the pipeline.
	w     holder
	latch *kvdpb.PartLatch

	// Guarded by txnParts.mu.
	phase partPhase
	// req is the request that gets its response when the current phase ends.
	req      *Request
	deadline time.Time
	timer    *time.Timer
	// unwatch stops monitoring the coordinator's member. orphan means that the member was lost.
	unwatch  func() bool
	orphan   bool
	prepared *kvdpb.Prepared
	since    time.Time
	// hold is the Prepare's hold on the queue. The transaction's revision will be larger than
	// floor.
	hold  pipeline.Hold
	floor int64
	// decided is set once the outcome is known, and sent once the decision is in the pipeline. lazy
	// is set if the decision is a lazy step.
	decided, sent, lazy bool
	revision            int64
	waiting             []*Request
	// awaited has a key of each shard that has failed to report the outcome for a long time.
	awaited [][]byte

	// group is set if this tenure staged the part for a parallel commit. members then hold its
	// latches.
	group   *commitGroup
	members []*parallelPart
	// done is closed when the decision of such a part has been applied.
	done chan struct{}
}

// settling is an outcome that some participants may not have applied yet.
type settling struct {
	record *kvdpb.TxnRecord
	since  time.Time
}

// partTimeout is how long an unprepared part keeps its latches if its coordinator is silent.
// Coordinators send several keep-alives within this time.
const partTimeout = 3 * time.Second

// maxTxnID bounds the ids of transactions, in bytes.
const maxTxnID = 64

// init loads the prepared parts and transaction records from the replicated state. It runs on the
// apply goroutine, before the tenure starts.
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
		p := &txnPart{x: x, id: id, phase: partPrepared, prepared: prepared}
		p.w = holder{first: t, t: t}
		p.setSpans(prepared.GetSpans(), prepared.GetLeases())
		if prepared.Staged != nil {
			p.setSpans(p.stagedKeys(), prepared.GetLeases())
		}
		// This cannot block: the parts' latches did not conflict before, and no request holds a
		// latch yet.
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
	case *kvdpb.PartRequest_Latch:
		x.doLatch(req, s.Latch)
	case *kvdpb.PartRequest_Decide:
		x.doDecide(req, s.Decide.GetRevision())
	case *kvdpb.PartRequest_Inquire:
		x.doInquire(req, s.Inquire)
	case *kvdpb.PartRequest_Forget:
		x.forget(string(req.Part.GetTxn()), false)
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

// latchedLocked returns the request's part if it was latched in this epoch and has not advanced
// further.
func (x *txnParts) latchedLocked(req *Request) *txnPart {
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p == nil || p.phase != partLatched || req.Part.GetEpoch() != x.t.epoch || x.mu.closed {
		return nil
	}
	return p
}

// take removes a latched part from the table. The caller must release its latches.
func (x *txnParts) take(req *Request) *txnPart {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.latchedLocked(req)
	if p != nil {
		x.removeLocked(p)
	}
	return p
}

// doRelease releases the latches that the coordinator holds or is waiting for. A coordinator that
// gave up while waiting sends no epoch. Its latches may have been granted concurrently, and must be
// released too.
func (x *txnParts) doRelease(req *Request) {
	x.mu.Lock()
	p := x.latchedLocked(req)
	if p == nil && req.Part.GetEpoch() == 0 && !x.mu.closed {
		if p = x.mu.byID[string(req.Part.GetTxn())]; p != nil && p.phase > partLatched {
			p = nil
		}
	}
	latched := p != nil && p.phase == partLatched
	if p != nil {
		// If the part is not latched yet, begin will notice that it was removed.
		x.removeLocked(p)
	}
	x.mu.Unlock()
	if latched {
		p.w.letGo()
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

// doLatch handles a coordinator's latch request, which creates the part.
func (x *txnParts) doLatch(req *Request, l *kvdpb.PartLatch) {
	p := &txnPart{x: x, id: string(req.Part.GetTxn()), latch: l, req: req}
	p.w = holder{first: x.t, t: x.t, req: req}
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
	if !x.t.pipeline.Gate(p.register) {
		p.register()
	}
}

// register registers the part's leases and then acquires its latches.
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
		p.granted()
	}
}

func (p *txnPart) latchWaitCanceled(err error) { p.refuse(err) }

// add inserts a new part into the table. It returns false if the tenure has ended, or if the
// transaction already has a part or a record.
func (x *txnParts) add(p *txnPart) bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.mu.closed || x.mu.byID[p.id] != nil || x.mu.records[p.id] != nil {
		return false
	}
	x.mu.byID[p.id] = p
	return true
}

// refuse fails a part that never acquired its latches.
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
	p.granted()
}

// granted continues once the part holds its latches, on a goroutine that may read from disk.
func (p *txnPart) granted() { p.w.first.cfg.Workers.Go(p.begin) }

// begin responds to the latch request with the requested values.
func (p *txnPart) begin() {
	err := p.req.Ctx.Err()
	if err == nil {
		// A split may have frozen a span while the part waited.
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
		p.deadline = time.Now().Add(x.t.cfg.waits.latch)
		p.timer = time.AfterFunc(x.t.cfg.waits.latch, func() { x.expire(p) })
		if p.req.Session != nil {
			p.unwatch = context.AfterFunc(p.req.Session, func() { x.orphaned(p) })
		}
	}
	x.mu.Unlock()
	if closed {
		// The tenure is over, or the coordinator has given up.
		p.w.t.latches.Release(&p.w.guard)
		p.refuse(p.w.first.NotOwner())
		return
	}
	p.w.t.replyPart(p.req, reply)
}

// expire releases the latches of a coordinator that has timed out.
func (x *txnParts) expire(p *txnPart) {
	x.mu.Lock()
	if x.mu.byID[p.id] != p || p.phase != partLatched || x.mu.closed {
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
	p.w.letGo()
}

// orphaned handles the loss of the coordinator's member. An unprepared part releases its latches,
// and a prepared part queries its outcome soon. If the coordinator is still running, its attempt
// fails and it retries.
func (x *txnParts) orphaned(p *txnPart) {
	x.mu.Lock()
	p.orphan = true
	p.deadline = time.Time{}
	x.mu.Unlock()
	x.expire(p)
}

// dismiss releases the held and pending latches of all unprepared parts, because the tenure is
// ending.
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
		p.w.letGo()
	}
}

func (x *txnParts) doTouch(req *Request) {
	x.mu.Lock()
	p := x.latchedLocked(req)
	if p != nil {
		p.deadline = time.Now().Add(x.t.cfg.waits.latch)
	}
	x.mu.Unlock()
	if p == nil {
		req.Done(nil, ErrLatchLost)
		return
	}
	x.t.replyPart(req, &kvdpb.PartReply{})
}

// doConfirm ends the part of a read-only transaction. The revision was requested under all of the
// transaction's latches, so only another owner could have changed the keys up to that revision. The
// read lease proves that no other owner was serving.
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
			p.w.letGo()
		}
		if err != nil {
			req.Done(nil, err)
			return
		}
		x.t.replyPart(req, &kvdpb.PartReply{Revision: c.GetRevision()})
	})
}

// close ends the parts of a tenure that has ended. The pipeline responds to the steps that it
// holds.
func (x *txnParts) close() {
	x.mu.Lock()
	x.mu.closed = true
	var told []*Request
	for _, p := range x.mu.byID {
		p.stopWaiting()
		told = append(told, p.waiting...)
		p.waiting = nil
	}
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
		// A queued Forget does not wake the pipeline.
		x.t.pipeline.Kick()
		pause.For(ctx, settlePace)
	}
}

// attachable adds the leases that the part's keys can be attached to, to the latch reply. If a
// registration was dropped meanwhile, the coordinator must restart the transaction.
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
