package storage

import (
	"sync"

	"github.com/kvd-io/kvd/placement/clusterstate"
)

// raftIndex computes the Raft index that clients see: the sum of the indexes of all shards,
// including those that merges have removed. It does not depend on what this process has seen
// before, so idle members agree on it after restarts too.
type raftIndex struct {
	mu sync.Mutex
	// highest keeps a shard's index from falling while its replica moves and no other member
	// responds.
	highest map[uint64]uint64
}

func (x *raftIndex) sum(view func() *clusterstate.View, applied func(shard uint64) uint64) uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	v := view()
	sum, highest := v.MergedEntries, make(map[uint64]uint64, v.Map.Len())
	for _, d := range v.Map.Live() {
		highest[d.Shard] = max(x.highest[d.Shard], applied(d.Shard))
		sum += highest[d.Shard]
	}
	x.highest = highest
	return sum
}
