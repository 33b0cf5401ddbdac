package txn

import (
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/internal/spanset"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/version"
)

// latchedLocked returns the state of the request's transaction, if the transaction got its latches
// in this epoch and has not begun to prepare or commit. Otherwise it returns nil.
func (x *Table) latchedLocked(req *Request) *part {
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p == nil || p.phase != partLatched || req.Part.GetEpoch() != x.env.Epoch || x.mu.closed {
		return nil
	}
	return p
}

// doLatch handles a coordinator's request for latches, which is the first step of a cross-shard
// transaction in this shard.
func (x *Table) doLatch(req *Request, l *kvdpb.PartLatch) {
	p := newPart(x, string(req.Part.GetTxn()))
	p.latch, p.req = l, req
	p.setSpans(l.GetSpans(), l.GetLeases())
	for i := range p.spans {
		if p.spans[i].Empty() || !keyspace.All().ContainsSpan(p.spans[i]) {
			req.Done(nil, rpctypes.ErrGRPCEmptyKey)
			return
		}
		p.size += len(p.spans[i].Start) + len(p.spans[i].End)
	}
	if err := x.env.Pipeline.Admit(p.size); err != nil {
		req.Done(nil, err)
		return
	}
	err := x.env.Serveable(p.spans)
	if err == nil && (!x.canCommit() || !x.add(p)) {
		err = ErrLatchLost
	}
	if err != nil {
		x.env.Pipeline.Discharge(p.size)
		req.Done(nil, err)
		return
	}
	if x.env.Level() >= version.Level9 || !x.env.Pipeline.Gate(p.register) {
		p.register()
	}
}

// register makes sure that this shard may attach keys to the client leases that the transaction
// uses (see [Attachments]). It then acquires the transaction's latches.
func (p *part) register() {
	p.x.env.Attachments.Ensure(p.leases, p.spans, func(refused bool, err error) {
		if err != nil {
			p.refuse(err)
			return
		}
		p.refused = refused
		p.acquire()
	})
}

func (p *part) acquire() {
	switch p.wait.Acquire(p.req.Ctx, p.x.env.Latches, &p.guard, p.latches, p) {
	case latch.Closed:
		p.refuse(p.x.env.NotOwner())
	case latch.Granted:
		p.beginOnWorker()
	}
}

// LatchWaitCanceled implements latchwait.Waiter.
func (p *part) LatchWaitCanceled(err error) { p.refuse(err) }

// add inserts a new transaction into the table. It returns false if this replica's ownership has
// ended, or if the shard already has an entry or a recorded outcome for the transaction.
func (x *Table) add(p *part) bool {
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
func (p *part) refuse(err error) {
	p.x.remove(p)
	p.x.env.Pipeline.Discharge(p.size)
	p.req.Done(nil, err)
}

// Latched implements latch.Waiter.
func (p *part) Latched(_ *latch.Guard, ok bool) {
	p.wait.End()
	if !ok {
		p.refuse(p.x.env.NotOwner())
		return
	}
	p.beginOnWorker()
}

// beginOnWorker is called once the transaction holds its latches. Its scans will use only the
// store.
func (p *part) beginOnWorker() { p.x.AfterApplied(p.spans, p.begin) }

// begin reads the values that the coordinator's latch request asked for, and responds to that
// request. It also starts the timer that releases the latches if the coordinator falls silent.
func (p *part) begin() {
	err := p.req.Ctx.Err()
	if err == nil {
		// The owner may have stopped serving the keys for a split while the transaction waited for
		// its latches.
		err = p.x.env.Serveable(p.spans)
	}
	reply := &kvdpb.PartReply{Floor: p.x.env.AppliedRevision()}
	if err == nil {
		err = p.read(reply)
	}
	if err == nil {
		err = p.attachable(reply)
	}
	if err != nil {
		p.x.env.Latches.Release(&p.guard)
		p.refuse(p.x.env.ReadError(err))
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
		p.x.env.Latches.Release(&p.guard)
		p.refuse(p.x.env.NotOwner())
		return
	}
	p.x.reply(p.req, reply)
}

// attachable adds to the reply the client leases that the transaction may attach keys to. The shard
// needs each lease's permission for that, called a registration (see [Attachments]). If the shard
// has lost a registration meanwhile, attachable returns ErrLatchLost, so that the coordinator
// restarts the transaction.
func (p *part) attachable(reply *kvdpb.PartReply) error {
	hull := spanset.Hull(p.spans)
	for _, id := range p.leases {
		if p.x.env.Attachments.Covers(id, hull) {
			reply.Leases = append(reply.Leases, id)
		} else if !p.refused {
			return ErrLatchLost
		}
	}
	return nil
}
