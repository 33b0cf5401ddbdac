package health

import (
	"bytes"
	"cmp"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

// census is a summary of the health of all shards.
type census struct {
	counts     *kvdpb.ShardCounts
	operations []*kvdpb.ShardOperation
	// replicas and owned count, by member ID, the replicas that a member holds and the shards that
	// it owns.
	replicas, owned map[uint64]uint32
	// lost lists the shards without quorum, and electing lists the shards without a serving owner.
	// thin lists the shards with too few replicas, even when replicas on members that are down are
	// counted.
	lost, electing, thin shardList
	// blocked lists the shards whose writes wait for the outcome of a cross-shard transaction.
	// awaited lists the shards that must report that outcome.
	blocked, awaited shardList
	// shortage is set if no member is safe to stop, although the cluster has enough members to
	// tolerate a failure.
	shortage *safety.Shortage
	// loss describes the ways out for the groups that have lost quorum.
	loss quorumLoss
	// hung names the members with a hung disk that vote in a group without quorum.
	hung []string
	// needed maps the ID of each member that must not be removed to advice on what to do instead.
	needed map[uint64]string
	// limits and repairOff say why missing replicas are not added.
	limits    spaceLimits
	repairOff bool
	// revision is the highest revision that any shard has applied.
	revision int64
}

// shardList counts a set of shards and keeps the IDs of the first maxShards of them.
type shardList struct {
	ids   []uint64
	count uint32
}

func (l *shardList) add(id uint64) {
	l.count++
	if len(l.ids) < maxShards {
		l.ids = append(l.ids, id)
	}
}

// count summarizes the shards. up is the set of running members, and want the replication factor.
func count(infos []router.ShardInfo, up map[uint64]bool, want int, name func(uint64) string) *census {
	k := &census{counts: &kvdpb.ShardCounts{Total: uint32(len(infos))}, replicas: map[uint64]uint32{}, owned: map[uint64]uint32{}, needed: map[uint64]string{}}
	for _, i := range infos {
		d := i.Descriptor
		voters, votersUp, all, running := 0, 0, 0, 0
		for _, r := range d.Replicas {
			if r.Joining {
				continue
			}
			k.replicas[r.Member]++
			if r.Learner {
				continue
			}
			all++
			if up[r.Member] {
				running++
			}
			if !r.NonVoting {
				voters++
				if up[r.Member] {
					votersUp++
				}
			}
		}
		k.revision = max(k.revision, i.Status.GetRevision())
		switch {
		case !replication.IsQuorum(votersUp, voters):
			k.counts.Lost++
			k.lost.add(d.Shard)
		case len(i.Status.GetAwaitedKeys()) > 0:
			k.counts.Blocked++
			k.blocked.add(d.Shard)
			k.owned[i.Status.OwnerMember]++
		case shard.Phase(i.Status.GetPhase()).Serves() && up[i.Status.OwnerMember]:
			k.counts.Serving++
			k.owned[i.Status.OwnerMember]++
		default:
			k.counts.Electing++
			k.electing.add(d.Shard)
		}
		if running < want {
			k.counts.UnderReplicated++
		}
		if all < want && i.Operation == "" {
			k.thin.add(d.Shard)
		}
		if i.Operation != "" {
			k.counts.Changing++
			if len(k.operations) < maxOperations {
				k.operations = append(k.operations, &kvdpb.ShardOperation{Shard: d.Shard, What: i.Operation.Words(d, name)})
			}
		}
	}
	k.awaited = awaitedShards(infos)
	return k
}

// busiestShards returns the n shards with the most requests.
func busiestShards(infos []router.ShardInfo, n int, name func(uint64) string) []*kvdpb.ShardTraffic {
	var busy []router.ShardInfo
	for _, i := range infos {
		if total(i.Status.GetTraffic()) > 0 {
			busy = append(busy, i)
		}
	}
	slices.SortStableFunc(busy, func(a, b router.ShardInfo) int {
		return cmp.Compare(total(b.Status.Traffic), total(a.Status.Traffic))
	})
	var told []*kvdpb.ShardTraffic
	for _, i := range busy[:min(n, len(busy))] {
		d := i.Descriptor
		t := &kvdpb.ShardTraffic{Shard: d.Shard, OwnerMemberId: i.Status.OwnerMember, OwnerMemberName: name(i.Status.OwnerMember), Traffic: i.Status.Traffic}
		t.Start, t.StartInternal = bound(d.Start)
		if !bytes.Equal(d.End, keyspace.Max()) {
			t.End, t.EndInternal = bound(d.End)
		}
		told = append(told, t)
	}
	return told
}

// bound decodes a shard boundary for display, and reports whether it is an internal key.
func bound(encoded []byte) (key []byte, internal bool) {
	if key, ok := keyspace.UserKey(encoded); ok {
		return key, false
	}
	return keyspace.InternalName(encoded)
}

// total returns the sum of reads and writes, by which shards are ranked.
func total(t *kvdpb.Traffic) float64 { return t.GetReads() + t.GetWrites() }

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
