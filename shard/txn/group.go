package txn

import (
	"cmp"
	"errors"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/latch"
)

// groupPart is the state of a commit group in this shard, from its Acquire step on.
type groupPart struct {
	request *kvdpb.PartAcquire
	reply   *kvdpb.PartReply
	// borrowed lists the parts whose latches the group's transactions use (GroupTxn.latched_by).
	borrowed []*part
	// arrived is when the Acquire step arrived, and reserved is when it was complete.
	arrived, reserved time.Time
	// writes is set when the part is staged.
	writes *StagedWrites
	// unlatched is set once the latches are released. Table.mu guards it.
	unlatched bool
}

const (
	// stalledAfter is how long a group's turn may last before other groups no longer wait for it.
	stalledAfter = time.Second
	// reconnectGrace is how long a reservation outlives the connection to its coordinator. The
	// group may have its revisions, which would be skipped if the part could not be sent again.
	reconnectGrace = 500 * time.Millisecond
	// maxInlineKeys is the number of keys up to which a group is read on the caller's goroutine,
	// if the keys are cached.
	maxInlineKeys = 16
)

// doAcquire starts a commit group in this shard.
func (x *Table) doAcquire(req *Request, a *kvdpb.PartAcquire) {
	if !x.available() {
		req.Done(nil, ErrLatchLost)
		return
	}
	if err := x.env.Pipeline.Admit(0); err != nil {
		req.Done(nil, err)
		return
	}
	p := newPart(x, string(req.Part.GetTxn()))
	p.req, p.group = req, &groupPart{request: a, arrived: time.Now()}
	x.mu.Lock()
	admitted := !x.mu.closed && x.mu.byID[p.id] == nil && x.mu.records[p.id] == nil &&
		!x.busyLocked() && !slices.ContainsFunc(x.mu.groups, p.yieldsTo)
	if admitted {
		x.mu.byID[p.id], x.mu.groups = p, append(x.mu.groups, p)
	}
	first := len(x.mu.groups) == 1
	x.mu.Unlock()
	switch {
	case !admitted:
		x.env.Pipeline.Discharge(0)
		x.reply(req, &kvdpb.PartReply{Busy: true})
	case first:
		p.beginTurn()
	}
}

// available reports whether the shard can take part in groups now.
func (x *Table) available() bool { return x.canCommit() && !x.stalled() }

// stalled reports whether a group's turn is overdue. The shard then counts as unavailable and not
// as busy, so that transactions that wait for it do not delay those of other shards.
func (x *Table) stalled() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.mu.groups) > 0 && time.Since(x.mu.groups[0].group.arrived) >= x.env.scaled(stalledAfter)
}

// busyLocked reports whether a part from an earlier epoch is undecided. A new group would have to
// wait for it, and so for other shards.
func (x *Table) busyLocked() bool {
	for _, p := range x.mu.byID {
		if p.group == nil && p.phase == partPrepared {
			return true
		}
	}
	return false
}

// yieldsTo reports whether the group p must not wait for another group. A group that is not staged
// may itself wait in another shard, so waiting only for lower priorities rules out a cycle.
func (p *part) yieldsTo(other *part) bool {
	return other.phase < partPreparing &&
		cmp.Or(cmp.Compare(p.group.request.Priority, other.group.request.Priority), strings.Compare(p.id, other.id)) < 0
}

// beginTurn requests the group's latches.
func (p *part) beginTurn() {
	x, g := p.x, p.group
	g.reply = &kvdpb.PartReply{Txns: make([]*kvdpb.GroupTxnReply, len(g.request.Txns))}
	replies := make([]kvdpb.GroupTxnReply, len(g.request.Txns))
	p.latches = make([]latch.Latch, 0, len(replies))
	// A range write, a split or a freeze may hold its latches for long, so the group does not wait.
	mayWait := x.env.RangeWrites.Load() == 0 && !x.hasOrderedParts()
	for i, txn := range g.request.Txns {
		g.reply.Txns[i] = &replies[i]
		replies[i].Status = p.addLatches(txn, mayWait)
	}
	status := latch.Granted
	if mayWait {
		status = x.env.Latches.Acquire(&p.guard, p.latches, groupWaiter{p})
	}
	switch {
	case status == latch.Closed:
		p.refuseGroup(x.env.NotOwner())
	case status == latch.Queued:
		// Another transaction may have got in line since the check above.
		if x.hasOrderedParts() && x.env.Latches.Cancel(&p.guard) {
			p.refuseGroup(nil)
		}
	case len(g.borrowed) > 0 || len(p.latches) > maxInlineKeys ||
		slices.ContainsFunc(p.latches, func(l latch.Latch) bool { return !l.Span.IsKey() }):
		x.env.Go(p.readAndReserve)
	case p.cached():
		p.readAndReserve()
	default:
		// The caller is a peer connection's reader, or a coordinator with more shards to acquire.
		x.env.GoLookup(p.readAndReserve)
	}
}

// hasOrderedParts reports whether a transaction that latches its shards in key order holds or waits
// for latches here.
func (x *Table) hasOrderedParts() bool {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, p := range x.mu.byID {
		if p.group == nil {
			return true
		}
	}
	return false
}

// addLatches adds the latches of a transaction to p.latches. Unless the group may wait for them,
// it also takes them.
func (p *part) addLatches(txn *kvdpb.GroupTxn, mayWait bool) kvdpb.GroupTxnReply_Status {
	switch status := p.x.checkTxn(txn); {
	case status != kvdpb.GroupTxnReply_READY:
		return status
	case txn.LatchedBy != nil:
		return p.borrowLatches(txn)
	}
	latches := p.latches
	for _, k := range txn.Keys {
		latches = append(latches, latch.Latch{Span: spanOf(k), Write: k.Write})
	}
	latches = LatchLeases(latches, txn.Leases)
	if !mayWait && !p.x.env.Latches.TryAdd(&p.guard, latches[len(p.latches):]) {
		return kvdpb.GroupTxnReply_BLOCKED
	}
	p.latches, p.leases = latches, append(p.leases, txn.Leases...)
	return kvdpb.GroupTxnReply_READY
}

func spanOf(k *kvdpb.KeyAccess) keyspace.Span {
	return keyspace.Span{Start: k.GetStart(), End: k.GetEnd()}
}

// checkTxn checks that the shard serves a transaction's keys, and may attach them to its leases. It
// starts the registrations that are missing. The result is final only under the latches.
func (x *Table) checkTxn(txn *kvdpb.GroupTxn) (status kvdpb.GroupTxnReply_Status) {
	served := x.env.Served().Intersect(userKeys)
	if len(txn.GetKeys()) == 0 || slices.ContainsFunc(txn.Keys, func(k *kvdpb.KeyAccess) bool {
		return spanOf(k).Empty() || !served.ContainsSpan(spanOf(k))
	}) {
		return kvdpb.GroupTxnReply_LOST
	}
	for _, id := range txn.Leases {
		if !x.env.Attachments.Ready(id, served, func(error) {}) {
			status = kvdpb.GroupTxnReply_UNREGISTERED
		}
	}
	return status
}

var userKeys = keyspace.Users()

// borrowLatches keeps the latches that a transaction already holds until the group is done, even if
// their holder releases them or is lost.
func (p *part) borrowLatches(txn *kvdpb.GroupTxn) kvdpb.GroupTxnReply_Status {
	x, g := p.x, p.group
	x.mu.Lock()
	lender := x.mu.byID[string(txn.LatchedBy)]
	held := lender != nil && lender.phase == partLatched
	if held && !slices.Contains(g.borrowed, lender) {
		lender.users.Add(1)
		g.borrowed, p.leases = append(g.borrowed, lender), append(p.leases, lender.leases...)
	}
	x.mu.Unlock()
	if !held || !txn.Evaluated && slices.ContainsFunc(txn.Keys, func(k *kvdpb.KeyAccess) bool {
		return !lender.covers(spanOf(k)) || k.Write && !lender.coverage().Writes(spanOf(k))
	}) {
		return kvdpb.GroupTxnReply_LOST
	}
	return kvdpb.GroupTxnReply_READY
}

// groupWaiter is the latch.Waiter of a group.
type groupWaiter struct{ *part }

func (w groupWaiter) Latched(_ *latch.Guard, ok bool) {
	if ok {
		w.x.env.Go(w.readAndReserve)
	} else {
		w.refuseGroup(w.x.env.NotOwner())
	}
}

// readAndReserve continues with a group that holds its latches.
func (p *part) readAndReserve() {
	if err := p.readGroup(p.group.request.Txns, p.group.reply.Txns); err != nil {
		p.refuseGroup(p.x.env.ReadError(err))
		return
	}
	p.x.env.Pipeline.Reserve(&p.hold, p.reserved)
}

// reserved responds to the Acquire step.
func (p *part) reserved(err error) {
	if err != nil {
		p.refuseGroup(err)
		return
	}
	x, g, req := p.x, p.group, p.req
	g.reply.FirstKey, g.reply.Generation = x.env.Served().Start, x.env.View().Generation()
	g.reply.AcceptsPacked = true // a coordinator of level 10 packs its list only if all owners say so
	x.mu.Lock()
	p.phase, g.reserved, g.reply.Floor = partReserved, time.Now(), max(x.env.AppliedRevision(), x.mu.learned)
	wanted := x.mu.byID[p.id] == p && !x.mu.closed && req.Ctx.Err() == nil
	if !wanted {
		x.removeLocked(p)
	} else if req.Session != nil {
		// A coordinator on this member cannot be lost, so its reservations do not expire.
		p.watchCoordinatorLocked(req.Session)
	}
	x.mu.Unlock()
	if !wanted {
		p.letGo()
		req.Done(nil, ErrLatchLost)
		return
	}
	x.reply(req, g.reply)
}

// localGroup returns the request's group, if it has reserved the shard and its coordinator is on
// this member. Nothing else can then use or end the reservation during the coordinator's call.
func (x *Table) localGroup(req *Request) *part {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p == nil || p.phase != partReserved || p.req.Session != nil || req.Session != nil || x.mu.closed {
		return nil
	}
	return p
}

// doExtend adds transactions to a group that has reserved the shard.
func (x *Table) doExtend(req *Request, txns []*kvdpb.GroupTxn) {
	p := x.localGroup(req)
	if p == nil {
		req.Done(nil, ErrLatchLost)
		return
	}
	reply := &kvdpb.PartReply{Txns: make([]*kvdpb.GroupTxnReply, len(txns))}
	for i, txn := range txns {
		status := p.addLatches(txn, false)
		if status == kvdpb.GroupTxnReply_BLOCKED {
			// The next group can probably wait for these latches.
			status = kvdpb.GroupTxnReply_FULL
		}
		reply.Txns[i] = &kvdpb.GroupTxnReply{Status: status}
	}
	if err := p.readGroup(txns, reply.Txns); err != nil {
		req.Done(nil, x.env.ReadError(err))
		return
	}
	x.reply(req, reply)
}

// refuseGroup ends the turn of a group that has no reservation. It responds to the Acquire step
// with err, or with "busy" if err is nil.
func (p *part) refuseGroup(err error) {
	p.x.remove(p)
	p.x.env.Pipeline.Discharge(0)
	p.endTurn()
	if err == nil {
		p.x.reply(p.req, &kvdpb.PartReply{Busy: true})
	} else {
		p.req.Done(nil, err)
	}
}

// endTurn releases the group's latches and lets the next group begin. Only the first call counts.
func (p *part) endTurn() {
	x, g := p.x, p.group
	x.mu.Lock()
	again := g.unlatched
	g.unlatched = true
	x.mu.Unlock()
	if again {
		return
	}
	x.env.Latches.Release(&p.guard)
	for _, lender := range g.borrowed {
		lender.letGo()
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mu.groups = slices.Delete(x.mu.groups, 0, 1)
	if len(x.mu.groups) > 0 {
		x.env.Go(x.mu.groups[0].beginTurn)
	}
}

// doProbe reports whether the shard would admit a group, and registers it with leases.
func (x *Table) doProbe(req *Request, probe *kvdpb.PartProbe) {
	if !x.available() {
		req.Done(nil, ErrLatchLost)
		return
	}
	x.mu.Lock()
	reply := &kvdpb.PartReply{Busy: x.busyLocked()}
	x.mu.Unlock()
	x.registerLeases(req, probe.GetLeases(), reply)
}

func (x *Table) registerLeases(req *Request, leases []int64, reply *kvdpb.PartReply) {
	for i, id := range leases {
		if !x.env.Attachments.Ready(id, x.env.Served().Intersect(userKeys), func(err error) {
			if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
				reply.MissingLeases = append(reply.MissingLeases, id)
			} else if err != nil {
				req.Done(nil, x.env.ReadError(err))
				return
			}
			x.registerLeases(req, leases[i+1:], reply)
		}) {
			return
		}
	}
	x.reply(req, reply)
}
