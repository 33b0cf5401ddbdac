package capacity

import "slices"

const (
	// A full member should hold at least shardsPerMember shards. One move then changes its fullness
	// by little more than the margin, and a copy fits into the space above the ceiling.
	shardsPerMember = 16
	// Below minShardLimit, a shard's Raft log and memtables would outweigh its data. maxShardLimit
	// bounds the duration of a copy.
	minShardLimit, maxShardLimit = 16 << 20, 8 << 30
	// A member below 1/tinyDivisor of the average size adds too little space to justify more
	// shards.
	tinyDivisor = 4
)

// ShardLimit returns the size, including history, above which a shard is too large to move. sizes
// lists how much data each member can hold, and may be empty.
func ShardLimit(sizes []int64, replicas int) int64 {
	if len(sizes) == 0 {
		return maxShardLimit
	}
	// A few huge members cannot be filled, because the other replicas must fit somewhere too.
	sizes = slices.Sorted(slices.Values(sizes))
	average := usable(sizes, sizes[max(len(sizes)-max(replicas, 1), 0)]) / int64(len(sizes))
	return min(max(max(sizes[0], average/tinyDivisor)/shardsPerMember, minShardLimit), maxShardLimit)
}
