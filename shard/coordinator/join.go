package coordinator

import (
	"context"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

// maxTrackedKeys limits how many keys of one transaction are checked for competing writes.
const maxTrackedKeys = 16

var keySeed = maphash.MakeSeed()

// pendingKeys counts the unfinished cross-shard transactions that may write each key, by the key's
// hash. It only selects a path for other writes, so a collision or a missing key is harmless.
type pendingKeys struct {
	// total lets a member without cross-shard transactions skip the lock.
	total  atomic.Int64
	mu     sync.RWMutex
	counts map[uint64]int
}

func (p *pendingKeys) add(hashes []uint64, delta int) {
	if len(hashes) == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.total.Add(int64(delta * len(hashes)))
	for _, h := range hashes {
		if n := p.counts[h] + delta; n > 0 {
			p.counts[h] = n
		} else {
			delete(p.counts, h)
		}
	}
}

func (p *pendingKeys) hasAny(hashes ...uint64) bool {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return slices.ContainsFunc(hashes, func(h uint64) bool { return p.counts[h] > 0 })
}

// appendWrittenKeys appends the hashes of the single keys that a transaction may write.
func appendWrittenKeys(hashes []uint64, req *pb.TxnRequest) []uint64 {
	for _, ops := range [][]*pb.RequestOp{req.GetSuccess(), req.GetFailure()} {
		for _, op := range ops {
			switch put, del, nested := op.GetRequestPut(), op.GetRequestDeleteRange(), op.GetRequestTxn(); {
			case len(hashes) == maxTrackedKeys:
				return hashes
			case put != nil:
				hashes = append(hashes, maphash.Bytes(keySeed, put.Key))
			case del != nil && len(del.RangeEnd) == 0:
				hashes = append(hashes, maphash.Bytes(keySeed, del.Key))
			case nested != nil:
				hashes = appendWrittenKeys(hashes, nested)
			}
		}
	}
	return hashes
}

// WritesKey reports whether an unfinished cross-shard transaction may write a client's key. Other
// writes of that key should use Join. They would have to wait for the transaction anyway,
// and the next group would then have to wait for them.
func (c *Coordinator) WritesKey(key []byte) bool {
	return c.pending.total.Load() > 0 && c.pending.hasAny(maphash.Bytes(keySeed, key))
}

// WritesKeyOf is like WritesKey, for the keys that req may write.
func (c *Coordinator) WritesKeyOf(req *pb.TxnRequest) bool {
	var hashes [maxTrackedKeys]uint64
	return c.pending.total.Load() > 0 && c.pending.hasAny(appendWrittenKeys(hashes[:0], req)...)
}

// Join is like Submit, for a single-shard write. The write waits only while a group is using its
// shard or is about to, and joins only a group that stages a part there anyway. Otherwise it fails
// with ErrRetry, and the caller should pass it to the shard.
func (c *Coordinator) Join(r Request, req *pb.TxnRequest) {
	c.admit(&txn{Request: r, req: req, joins: true})
}

// mayWaitLocked reports whether a single-shard write may wait for the next group. claimed has the
// shards of transactions that wait for another shard. That usually takes less than one commit.
func (c *Coordinator) mayWaitLocked(x *txn, claimed map[uint64]bool, now time.Time) bool {
	if busy, stalled := c.busyLocked(x, now); busy {
		return !stalled
	}
	return claimed[x.parts[0].desc.Shard] && now.Sub(x.began) < 2*time.Duration(c.commitTime.Load())
}

// selectJoinedLocked moves the single-shard writes of g's shards from the queue to the end of g. It
// returns those that can neither join nor wait.
func (c *Coordinator) selectJoinedLocked(g *group, claimed map[uint64]bool, now time.Time) (dropped []*txn) {
	c.mu.queue = slices.DeleteFunc(c.mu.queue, func(x *txn) bool {
		if !x.joins {
			return false
		}
		inGroup := len(x.parts) == 1 && g.byID[x.parts[0].desc.Shard] != nil
		if !inGroup && c.mayWaitLocked(x, claimed, now) {
			return false
		}
		if !inGroup || !g.tryAdd(x) {
			dropped = append(dropped, x)
		}
		return true
	})
	return dropped
}

// evaluateJoined evaluates a single-shard write, and reports whether it stays in the group.
func (g *group) evaluateJoined(x *txn, reached int64) bool {
	p := x.parts[0].shard
	if p.used == 0 || g.revisions.Count == 0 || g.tryEvaluate(x, reached) != nil {
		return false
	}
	p.joined = append(p.joined, x)
	if p.applied == nil {
		p.applied = make(chan error, 1)
	}
	return true
}

// respondOnceApplied responds to the single-shard writes that have committed in a shard. Like all
// single-shard writes, they are acknowledged only after the shard has applied them.
func (g *group) respondOnceApplied(p *participant) {
	ctx, cancel := context.WithTimeout(g.c.cfg.Ctx, g.c.cfg.Timeout)
	defer cancel()
	outcome := ErrUnknown
	select {
	case err := <-p.applied:
		if err == nil {
			outcome = nil
		}
	case <-ctx.Done():
	}
	for _, x := range p.joined {
		g.respond(x, outcome)
	}
}
