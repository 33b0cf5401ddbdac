package coordinator

import (
	"cmp"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/internal/pressure"
)

const (
	// maxAdmitted and maxAdmittedBytes limit the transactions that have no response yet.
	maxAdmitted      = 1 << 16
	maxAdmittedBytes = 256 << 20
	// A group has at most maxGroupShards shards, because each shard's log entry lists all of them.
	// It has at most maxShardTxns transactions and maxShardBytes in each. Its first transaction may
	// exceed these limits.
	maxGroupShards = 64
	maxShardTxns   = 512
	maxShardBytes  = 1 << 20
	// tickInterval is how often waiting transactions are checked if nothing else happens.
	tickInterval = 100 * time.Millisecond
	// yields limits how often dispatch yields the CPU.
	yields = 3
)

func (c *Coordinator) admit(x *txn) {
	if err := x.plan(c.cfg.Cluster); err != nil {
		x.Done(nil, 0, err)
		return
	}
	for i := range x.parts {
		x.size += x.parts[i].bytes
	}
	// One transaction with bulk deletes in many shards must leave room for others.
	x.size, x.began = min(x.size, maxPartBytes), time.Now()
	if !x.joins {
		x.tracked = appendWrittenKeys(make([]uint64, 0, len(x.parts)), x.req)
	}
	c.mu.Lock()
	if err := c.checkCapacityLocked(x); err != nil {
		c.mu.Unlock()
		x.Done(nil, 0, err)
		return
	}
	defer c.mu.Unlock()
	c.pending.add(x.tracked, 1)
	c.mu.admitted++
	c.mu.admittedBytes += x.size
	c.mu.arrivals++
	x.arrival, c.mu.queue = c.mu.arrivals, append(c.mu.queue, x)
	if busy, _ := c.busyLocked(x, x.began); busy {
		c.tickLaterLocked()
	} else {
		c.wakeLocked()
	}
}

// checkCapacityLocked returns an error if x must not enter the queue.
func (c *Coordinator) checkCapacityLocked(x *txn) error {
	full := c.mu.admitted >= maxAdmitted || c.mu.admittedBytes+x.size > maxAdmittedBytes
	switch _, stalled := c.busyLocked(x, x.began); {
	case x.joins && (full || stalled):
		return ErrRetry
	case full:
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return nil
}

// finish sends a transaction's response.
func (c *Coordinator) finish(x *txn, response *pb.TxnResponse, revision int64, err error) {
	x.leaveSet()
	c.pending.add(x.tracked, -1)
	if err != nil && x.discard != nil {
		x.discard()
	}
	x.Done(response, revision, err)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.admitted--
	c.mu.admittedBytes -= x.size
}

func (c *Coordinator) fail(x *txn, err error) { c.finish(x, nil, 0, err) }

// requeue returns transactions to their old positions in the queue, with new routes.
func (c *Coordinator) requeue(txns ...*txn) {
	txns = slices.DeleteFunc(txns, func(x *txn) bool {
		err := x.plan(c.cfg.Cluster)
		if err != nil {
			c.fail(x, err)
		}
		return err != nil
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.requeueLocked(txns)
}

func (c *Coordinator) requeueLocked(txns []*txn) {
	if len(txns) > 0 {
		slices.SortFunc(txns, byArrival)
		older, _ := slices.BinarySearchFunc(c.mu.queue, txns[len(txns)-1], byArrival)
		c.mu.queue = slices.Insert(c.mu.queue, older, txns...)
		slices.SortFunc(c.mu.queue[:older+len(txns)], byArrival)
		c.wakeLocked()
	}
}

func byArrival(a, b *txn) int { return cmp.Compare(a.arrival, b.arrival) }

// free lets other groups use the shards.
func (c *Coordinator) free(shards ...*participant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, p := range shards {
		delete(c.mu.busy, p.id)
	}
	c.wakeLocked()
}

// busyLocked reports whether one of the transaction's shards is busy, and whether one is stalled.
func (c *Coordinator) busyLocked(x *txn, now time.Time) (busy, stalled bool) {
	for i := range x.parts {
		if from, ok := c.mu.busy[x.parts[i].desc.Shard]; ok {
			busy, stalled = true, stalled || !now.Before(from)
		}
	}
	return busy, stalled
}

// expiredLocked reports whether a transaction should stop waiting. If it holds latches, it blocks
// healthy shards, so it does not wait long for a stalled shard.
func (c *Coordinator) expiredLocked(x *txn, now time.Time) bool {
	if x.latchedBy != nil {
		if _, stalled := c.busyLocked(x, now.Add(-c.stallTimeout())); stalled {
			return true
		}
	}
	return x.Ctx.Err() != nil || now.Sub(x.began) >= c.cfg.Timeout
}

func (c *Coordinator) wakeLocked() {
	if !c.mu.dispatching && len(c.mu.queue) > 0 {
		c.mu.dispatching = true
		go c.dispatch()
	}
}

func (c *Coordinator) tickLaterLocked() {
	if !c.mu.ticking && len(c.mu.queue)+len(c.mu.blocked) > 0 {
		c.mu.ticking = true
		time.AfterFunc(tickInterval, c.tick)
	}
}

// tick checks the waiting transactions. The blocked ones get another try, because their latches may
// be free long before those of the running latchSet are.
func (c *Coordinator) tick() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.ticking = false
	c.unblockLocked()
	c.wakeLocked()
}

// dispatch runs the waiting transactions that can start.
func (c *Coordinator) dispatch() {
	c.mu.Lock()
	// The clients of the last group are probably about to send more. On a busy machine, yielding
	// lets them join this group. On an idle machine, it takes no time.
	for i := 0; i < yields && len(c.mu.queue) < c.mu.usual; i++ {
		c.mu.Unlock()
		pressure.Yield()
		c.mu.Lock()
	}
	c.mu.dispatching = false
	c.mu.Unlock()
	all := c.newGroup()
	c.fill(all, func(uint64) bool { return true })
	if len(all.txns) == 0 {
		return
	}
	groups := all.partition()
	for _, g := range groups[1:] {
		go g.run()
	}
	groups[0].run()
}

// fill moves transactions from the queue to g, and fails those that should not wait any longer.
// mayAdd says which shards g may add, if they are free.
func (c *Coordinator) fill(g *group, mayAdd func(shard uint64) bool) {
	c.mu.Lock()
	dropped := c.selectLocked(g, mayAdd)
	c.tickLaterLocked()
	c.mu.Unlock()
	for _, x := range dropped {
		c.fail(x, cmp.Or(x.Ctx.Err(), ErrRetry))
	}
}

// selectLocked implements fill, and returns the transactions to fail.
//
// A transaction that has to wait claims its shards, so that later ones cannot starve it. If one of
// its shards is stalled, it claims nothing. Otherwise the stall would spread to all shards.
func (c *Coordinator) selectLocked(g *group, mayAdd func(shard uint64) bool) (dropped []*txn) {
	before := len(g.txns)
	now, stopped, full := time.Now(), c.cfg.Ctx.Err() != nil, false
	claimed := map[uint64]bool{}
	unavailable := func(p part) bool {
		_, busy := c.mu.busy[p.desc.Shard]
		return g.byID[p.desc.Shard] == nil && (busy || claimed[p.desc.Shard] || !mayAdd(p.desc.Shard))
	}
	c.mu.queue = slices.DeleteFunc(c.mu.queue, func(x *txn) bool {
		if stopped || c.expiredLocked(x, now) {
			dropped = append(dropped, x)
			return true
		}
		if x.joins {
			return false
		}
		if !slices.ContainsFunc(x.parts, unavailable) {
			if g.tryAdd(x) {
				return true
			}
			full = true
		}
		_, stalled := c.busyLocked(x, now)
		for i := 0; i < len(x.parts) && !stalled; i++ {
			// In the group's own shards, x has to wait for the group however many others join.
			if shard := x.parts[i].desc.Shard; g.byID[shard] == nil {
				claimed[shard] = true
			}
		}
		return false
	})
	dropped = append(dropped, c.selectJoinedLocked(g, claimed, now)...)
	for _, p := range g.shards {
		c.mu.busy[p.id] = now.Add(c.stallTimeout())
	}
	if len(g.txns) > before {
		c.mu.usual = max(len(g.txns), c.mu.usual*7/8)
	}
	if full {
		c.wakeLocked()
	}
	return dropped
}
