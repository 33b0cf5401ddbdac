package shard

import (
	"github.com/kvd-io/kvd/shard/internal/keycache"
)

// Heads caches key metadata for the owners of all shards of a member. It grows on demand up to a
// limit.
type Heads = keycache.Cache

// NewHeads returns a cache of about the given size.
func NewHeads(bytes int64) *Heads { return keycache.New(bytes) }

// borrowSnapshot is like [keycache.Snapshots.Borrow], but returns nil once the ownership has ended.
func (t *tenure) borrowSnapshot(s keycache.State) *keycache.Slot {
	if t.Over() {
		return nil
	}
	return t.snapshots.Borrow(s)
}
