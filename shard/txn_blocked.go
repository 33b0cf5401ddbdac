package shard

import (
	"bytes"
	"slices"
	"time"
)

const (
	// A shard counts as blocked if a prepared transaction has been undecided for blockedAfter, and
	// a query for its outcome then fails.
	blockedAfter = 2 * time.Second
	// maxAwaited limits the number of keys that [Replica.awaitedKeys] reports in the replica's
	// status.
	maxAwaited = 8
)

// canCommit returns false if a cross-shard transaction is known to be unable to finish in this
// shard now, because the shard lacks quorum or is blocked by another transaction. Such a
// transaction must not prepare in any shard, because an undecided Prepare stops all writes in its
// shard (invariant 3 of txnParts).
//
// The result affects only availability. A transaction that is rejected has written nothing, and its
// gateway retries it.
func (x *txnParts) canCommit() bool {
	member := x.t.cfg.crossShard
	return x.blocking.Load() == 0 && (member == nil || member.HasQuorum(x.t.cfg.Shard))
}

// inquiryFailed records that other shards did not report the outcome of the prepared transaction
// with the given ID. The argument keys has one key from each of those shards. Once the transaction
// has been undecided for blockedAfter, this shard counts as blocked.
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

// awaitedKeys identifies the shards that block this shard's writes by not reporting the outcome of
// a cross-shard transaction. It returns one key from each of those shards. It returns nil if this
// shard is not blocked, or if this replica is not its owner.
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
