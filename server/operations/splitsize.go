package operations

import "github.com/kvd-io/kvd/proto/kvdpb"

// maxSplitGrowth limits how far the default shard split size grows, as a multiple of its initial
// value. Shards must stay small enough for moves and repairs, which copy whole shards.
const maxSplitGrowth = 8

// grownSplitBytes returns the default size at which shards are split: the initial size times the
// number of shards that an average member holds. The size grows because each additional shard adds
// CPU time to writes and transactions, and a few shards per member are enough for balancing.
//
// The result depends on the number of shards, not on their sizes. If it depended on sizes, a member
// that fails to report its sizes would lower the result and cause splits.
func grownSplitBytes(initial int64, shards []*kvdpb.Descriptor) int64 {
	voters, members := 0, map[uint64]bool{}
	for _, d := range shards {
		for _, r := range d.Replicas {
			if r.LastingVoter() {
				voters, members[r.Member] = voters+1, true
			}
		}
	}
	return initial * int64(min(max(voters/max(len(members), 1), 1), maxSplitGrowth))
}
