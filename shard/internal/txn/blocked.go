package txn

import (
	"bytes"
	"slices"
	"time"
)

const (
	// A shard counts as blocked if a prepared transaction has been undecided for blockedAfter, and
	// a query for its outcome then fails.
	blockedAfter = 2 * time.Second
	// maxAwaited limits the number of keys that [Table.AwaitedKeys] reports in the replica's
	// status.
	maxAwaited = 8
)

// canCommit returns false if a cross-shard transaction is known to be unable to finish in this
// shard now, because the shard lacks quorum or is blocked by another transaction. Such a
// transaction must not prepare in any shard, because an undecided Prepare stops all writes in its
// shard (invariant 3 of anchor.go).
//
// The result affects only availability. A transaction that is rejected has written nothing, and its
// gateway retries it.
func (x *Table) canCommit() bool {
	return x.blocking.Load() == 0 && x.env.HasQuorum()
}

// inquiryFailed records that other shards did not report the outcome of the prepared transaction
// with the given ID. The argument keys has one key from each of those shards. Once the transaction
// has been undecided for blockedAfter, this shard counts as blocked.
func (x *Table) inquiryFailed(id string, keys [][]byte) {
	x.mu.Lock()
	defer x.mu.Unlock()
	p := x.mu.byID[id]
	if p != nil && !p.decided && min(time.Since(p.since), time.Since(x.began)) >= x.env.scaled(blockedAfter) {
		x.setAwaitedLocked(p, keys)
	}
}

func (x *Table) setAwaitedLocked(p *part, keys [][]byte) {
	switch {
	case p.awaited == nil && keys != nil:
		x.blocking.Add(1)
	case p.awaited != nil && keys == nil:
		x.blocking.Add(-1)
	}
	p.awaited = keys
}

// AwaitedKeys identifies the shards that block this shard's writes by not reporting the outcome of
// a cross-shard transaction. It returns one key from each of those shards. It returns nil if this
// shard is not blocked, or if this replica is not its owner.
func (x *Table) AwaitedKeys() (keys [][]byte) {
	if !x.env.Serves() || x.blocking.Load() == 0 {
		return nil
	}
	x.mu.Lock()
	for _, p := range x.mu.byID {
		keys = append(keys, p.awaited...)
	}
	x.mu.Unlock()
	slices.SortFunc(keys, bytes.Compare)
	keys = slices.CompactFunc(keys, bytes.Equal)
	return keys[:min(len(keys), maxAwaited)]
}
