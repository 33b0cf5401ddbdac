package coordinator

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// latchSet gets the latches for transactions that a group cannot wait for. It waits shard by shard
// in key order, like the transactions that block it, and reserves nothing. So it causes no
// deadlock, and gets its turn. Its transactions then return to the queue, and need no further
// latches.
//
// A coordinator has one set at a time. Transactions that are blocked meanwhile get another try in
// an ordinary group, so one set does not cause the next.
type latchSet struct {
	c *Coordinator
	*session
	owners []owner
	// users counts the transactions that still need the latches.
	users atomic.Int64
}

// block takes over transactions whose latches are not free.
func (c *Coordinator) block(txns []*txn) {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case len(txns) == 0:
	case c.mu.latching:
		c.mu.blocked = append(c.mu.blocked, txns...)
		c.tickLaterLocked()
	default:
		c.mu.latching = true
		go (&latchSet{c: c, session: c.newSession()}).run(txns)
	}
}

func (c *Coordinator) unblockLocked() {
	c.requeueLocked(c.mu.blocked)
	c.mu.blocked = nil
}

// run latches the keys of transactions that were in the same group, and queues them again.
func (s *latchSet) run(txns []*txn) {
	if s.latch(txns) {
		s.users.Store(int64(len(txns)))
		for _, x := range txns {
			x.set, x.latchedBy = s, s.id
		}
	} else {
		s.end()
		txns[0].refusals++
		timeutil.Sleep(s.c.cfg.Ctx, timeutil.BackoffDelay(minRetryDelay, maxRetryDelay, txns[0].refusals))
	}
	s.c.requeue(txns...)
}

func (s *latchSet) latch(txns []*txn) bool {
	var shards []*participant
	steps := map[*participant]*kvdpb.PartLatch{}
	for _, x := range txns {
		for _, p := range x.parts {
			step := steps[p.shard]
			if step == nil {
				step = &kvdpb.PartLatch{}
				shards, steps[p.shard] = append(shards, p.shard), step
			}
			for _, k := range p.keys {
				step.Spans = append(step.Spans, &kvdpb.KeySpan{Start: k.Start, End: k.End, Write: k.Write})
			}
			step.Leases = append(step.Leases, p.leases...)
		}
	}
	slices.SortFunc(shards, func(a, b *participant) int { return bytes.Compare(a.key, b.key) })
	ctx, cancel := context.WithTimeout(s.ctx, s.c.cfg.Timeout)
	defer cancel()
	for _, p := range shards {
		step := steps[p]
		slices.Sort(step.Leases)
		step.Leases = slices.Compact(step.Leases)
		s.owners = append(s.owners, p.owner)
		s.keepAlive(p.owner)
		if _, err := s.call(ctx, p.owner, &kvdpb.PartRequest{Txn: s.id, Step: &kvdpb.PartRequest_Latch{Latch: step}}); err != nil {
			return false
		}
	}
	return true
}

// leaveSet is called when the transaction no longer needs the latches of its set, if it has one.
func (x *txn) leaveSet() {
	if s := x.set; s != nil {
		x.set, x.latchedBy = nil, nil
		if s.users.Add(-1) == 0 {
			s.end()
		}
	}
}

// end releases the latches. The owners keep them for as long as a group uses them.
func (s *latchSet) end() {
	for _, to := range s.owners {
		s.release(to, s.id)
	}
	s.close()
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.c.mu.latching = false
	s.c.unblockLocked()
}
