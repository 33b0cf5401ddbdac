package shard

import (
	"bytes"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/crossshard"
)

const (
	// blockedAfter is the age from which a failed inquiry marks a part as blocking.
	blockedAfter = 2 * time.Second
	// maxAwaited limits the keys in a replica's status.
	maxAwaited = 8
)

// canCommit returns false if a cross-shard transaction is known not to finish in this shard now,
// because the shard lacks quorum or is blocked. The parts that such a transaction has logged in
// other shards would stop all writes there (invariant 3 of txnParts), so it must log none.
//
// The result affects only availability. A transaction that is rejected has written nothing, and its
// gateway retries it.
func (x *txnParts) canCommit() bool {
	return x.blocking.Load() == 0 && crossshard.MemberOf(x.t.cfg.Txns).HasQuorum(x.t.cfg.Shard)
}

// inquiryFailed notes that the shards of some keys have not reported the outcome of a part.
func (x *txnParts) inquiryFailed(id string, keys [][]byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.mu.byID[id]
	if p != nil && !p.decided && min(time.Since(p.since), time.Since(x.began)) >= x.t.cfg.scaled(blockedAfter) {
		x.setAwaitedLocked(p, keys)
	}
}

func (x *txnParts) setAwaitedLocked(p *txnPart, keys [][]byte) {
	switch {
	case p.awaited == nil && keys != nil:
		x.blocking.Add(1)
	case p.awaited != nil && keys == nil:
		x.blocking.Add(-1)
	}
	p.awaited = keys
}

// awaitedKeys returns keys of the shards that this shard's writes wait for, or nil if this replica
// is not the owner of a blocked shard.
func (r *Replica) awaitedKeys() (keys [][]byte) {
	t := r.tenure.Load()
	if t == nil || !t.Serves() || t.parts.blocking.Load() == 0 {
		return nil
	}
	t.parts.mu.Lock()
	for _, p := range t.parts.mu.byID {
		keys = append(keys, p.awaited...)
	}
	t.parts.mu.Unlock()
	slices.SortFunc(keys, bytes.Compare)
	keys = slices.CompactFunc(keys, bytes.Equal)
	return keys[:min(len(keys), maxAwaited)]
}
