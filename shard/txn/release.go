package txn

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// LatchTimeout is how long a cross-shard transaction that has not prepared keeps its latches if its
// coordinator sends nothing. Coordinators send several keep-alives within this time.
const LatchTimeout = 3 * time.Second

// take removes the request's transaction from the table and returns it, if the transaction holds
// its latches and is not being logged yet. The caller must release the latches.
func (x *Table) take(req *Request) *part {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	if p == nil || !p.granted() || req.Part.GetEpoch() != x.env.Epoch || x.mu.closed {
		return nil
	}
	x.removeLocked(p)
	return p
}

// doRelease releases the latches that a transaction's coordinator holds or is waiting for. The
// request normally names the ownership epoch that granted the latches. It has no epoch if the
// coordinator gave up while waiting. The latches may have been granted at the same moment, so they
// are released in that case too.
func (x *Table) doRelease(req *Request) {
	x.mu.Lock()
	p, epoch := x.mu.byID[string(req.Part.GetTxn())], req.Part.GetEpoch()
	if p != nil && (p.phase > partReserved || epoch != 0 && epoch != x.env.Epoch || x.mu.closed) {
		p = nil
	}
	latched := p != nil && p.granted()
	if p != nil {
		// Remove the transaction from the table. If it is still waiting for its latches,
		// part.begin will notice the removal once they are granted, and release them.
		x.removeLocked(p)
	}
	x.mu.Unlock()
	if latched {
		p.letGo()
	}
	x.reply(req, &kvdpb.PartReply{})
}

// stopWaiting stops monitoring the coordinator.
func (p *part) stopWaiting() {
	if p.timer != nil {
		p.timer.Stop()
	}
	if p.unwatch != nil {
		p.unwatch()
	}
}

// expire releases a transaction's latches if its coordinator has sent nothing until the deadline.
func (x *Table) expire(p *part) {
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
	x.env.Counters.Expired.Add(1)
	p.letGo()
}

// orphaned handles the loss of the member that coordinates a transaction. If the transaction has
// not prepared, its latches are released. If it has, the shard soon queries its outcome. If the
// coordinator is in fact still running, its attempt fails and it retries.
func (x *Table) orphaned(p *part) {
	x.mu.Lock()
	p.orphan = true
	p.deadline = time.Time{}
	if p.group != nil {
		p.deadline = time.Now().Add(x.env.scaled(reconnectGrace))
	}
	x.mu.Unlock()
	x.expire(p)
}

// Dismiss releases the latches of all cross-shard transactions that have not prepared, and rejects
// those that are still waiting for latches. It is called when the owner hands the shard over.
func (x *Table) Dismiss() {
	x.mu.Lock()
	x.mu.dismissed = true
	var latched []*part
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

func (x *Table) doTouch(req *Request) {
	x.mu.Lock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	epoch := req.Part.GetEpoch()
	held := p != nil && p.granted() && (epoch == 0 || epoch == x.env.Epoch) && !x.mu.closed
	if held {
		p.deadline = time.Now().Add(x.env.LatchTimeout)
	}
	x.mu.Unlock()
	if !held {
		req.Done(nil, ErrLatchLost)
		return
	}
	x.reply(req, &kvdpb.PartReply{})
}

// doConfirm finishes a read-only cross-shard transaction in this shard, and releases its latches.
// The coordinator requested the transaction's revision while it held all latches. So only a
// different owner of this shard could have changed the keys up to that revision. doConfirm rules
// that out by checking the read lease.
func (x *Table) doConfirm(req *Request, c *kvdpb.PartConfirm) {
	x.env.EnsureReadLease(req.Ctx, readingOf(c), func(err error) {
		p := x.take(req)
		switch {
		case p == nil:
			err = ErrLatchLost
		case err == nil && !x.env.Serves():
			err = x.env.NotOwner()
		}
		if p != nil {
			p.letGo()
		}
		if err != nil {
			req.Done(nil, err)
			return
		}
		x.reply(req, &kvdpb.PartReply{Revision: c.GetRevision()})
	})
}

// watchCoordinatorLocked makes the part expire if its coordinator is lost or falls silent.
func (p *part) watchCoordinatorLocked(session context.Context) {
	x := p.x
	p.deadline = time.Now().Add(x.env.LatchTimeout)
	p.timer = time.AfterFunc(x.env.LatchTimeout, func() { x.expire(p) })
	if session != nil {
		p.unwatch = context.AfterFunc(session, func() { x.orphaned(p) })
	}
}

func readingOf(c *kvdpb.PartConfirm) ownership.Reading {
	return ownership.Reading{SeqEpoch: c.GetSeqEpoch(), Reading: time.Duration(c.GetReading())}
}
