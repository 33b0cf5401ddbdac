package coordinator

import (
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"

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

// untrack stops a transaction from attracting other writes.
func (c *Coordinator) untrack(x *txn) {
	c.pending.add(x.tracked, -1)
	x.tracked = nil
}

// WritesKey reports whether an unfinished cross-shard transaction may write a client's key. Other
// writes of that key should be submitted too. They would have to wait for the transaction anyway,
// and the next group would then have to wait for them.
func (c *Coordinator) WritesKey(key []byte) bool {
	return c.pending.total.Load() > 0 && c.pending.hasAny(maphash.Bytes(keySeed, key))
}

// WritesKeyOf is like WritesKey, for the keys that req may write.
func (c *Coordinator) WritesKeyOf(req *pb.TxnRequest) bool {
	var hashes [maxTrackedKeys]uint64
	return c.pending.total.Load() > 0 && c.pending.hasAny(appendWrittenKeys(hashes[:0], req)...)
}
