package node

import (
	"bytes"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// awaitedShards lists the shards from which other shards are waiting to learn the outcome of a
// cross-shard transaction. infos must be in key order.
func awaitedShards(infos []router.ShardInfo) (awaited shardList) {
	var ids []uint64
	for _, info := range infos {
		for _, key := range info.Status.GetAwaitedKeys() {
			after := sort.Search(len(infos), func(i int) bool { return bytes.Compare(infos[i].Descriptor.Start, key) > 0 })
			if after > 0 {
				ids = append(ids, infos[after-1].Descriptor.Shard)
			}
		}
	}
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		awaited.add(id)
	}
	return awaited
}

// blocked reports the shards whose writes wait for the outcome of a cross-shard transaction.
func (j *problemFinder) blocked() {
	l := j.k.blocked
	if l.count == 0 {
		return
	}
	j.found(&kvdpb.Problem{
		Kind: kvdpb.Problem_SHARDS_BLOCKED, Shards: l.ids, ShardCount: l.count,
		What: plural(l, "blocked by a cross-shard transaction: all writes wait for "+plural(j.k.awaited, "to report its outcome")),
		Advice: "writes resume automatically when the awaited shards have quorum and an owner; " +
			"to see which members hold their replicas, run",
		Command: j.to.Command("shard list"),
	})
}
