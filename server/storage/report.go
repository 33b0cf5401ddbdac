package storage

import (
	"context"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/server/joining"
)

// Report returns the store statistics that clients see. The revision and the Raft index cover all
// shards, not just the local ones, so that they are comparable between members that hold different
// replicas.
func (s *Storage) Report() api.Storage {
	remote := s.remoteSum()
	sum := s.Sum()
	// After a restore, the compaction revision is above the last write of every shard.
	sum.Revision = max(sum.Revision, remote.revision, s.c.Placement.View().CompactRevision)
	sum.Applied = s.index.sum(s.c.Placement.View, func(id uint64) uint64 {
		r, running := s.c.Manager.Replica(id)
		if index, ok := remote.applied[id]; ok || !running {
			return index
		}
		index, _ := r.Applied()
		return index
	})
	if len(s.c.Stores()) == 0 {
		// This member has no replicas. The quota applies per member, so report the size of the
		// member that stores the most data. Never report zero: etcd never does, and maintenance
		// jobs divide by the size.
		sum.LiveBytes = max(sum.LiveBytes, remote.fullest, s.clusterStateBytes())
		sum.DiskBytes = max(sum.DiskBytes, sum.LiveBytes)
	}
	return sum
}

// EngineStats returns the statistics of the local stores. The key count is an exception: it also
// includes the shards that have no replica on this member.
func (s *Storage) EngineStats() mvcc.EngineStats {
	stats := s.c.Host.Engine.Stats()
	stats.Keys += s.remoteSum().keys
	return stats
}

// HoldsKey reports whether this member has a voting replica of the shard that contains the given
// user key, according to the cluster state.
func (s *Storage) HoldsKey(key []byte) bool {
	return s.c.Placement.Map().Lookup(keyspace.User(key)).VoterOn(s.c.Identity.Member) != nil
}

// shardSum holds the totals of the shards that have no usable replica on this member. They are
// added to the local totals.
type shardSum struct {
	revision, keys int64
	// applied is the Raft index of each of these shards.
	applied map[uint64]uint64
	// fullest is the largest number of bytes that any single member stores for these shards.
	fullest int64
}

// remoteSum returns the totals of the shards that have no usable replica on this member. If there
// are no such shards, it contacts no other member.
func (s *Storage) remoteSum() (sum shardSum) {
	missing := s.missing(s.c.Placement.Map().Live())
	if len(missing) == 0 {
		return sum
	}
	statuses, sizes := s.remote.statuses(), map[uint64]int64{}
	sum.applied = make(map[uint64]uint64, len(missing))
	for _, d := range missing {
		status := statuses[d.Shard]
		sum.applied[d.Shard] = status.GetAppliedIndex()
		if status == nil {
			// The shard's status is unknown. Fall back to the revision in the cluster state, which
			// is recorded about once per second.
			v := s.c.Placement.View()
			newest, _ := v.Times().Newest()
			sum.revision = max(sum.revision, newest.Revision, v.CompactRevision)
			continue
		}
		sum.revision = max(sum.revision, status.Revision)
		for _, r := range d.Replicas {
			sizes[r.Member] += status.SizeBytes
			sum.fullest = max(sum.fullest, sizes[r.Member])
		}
		if _, counted := s.c.Manager.Replica(d.Shard); !counted {
			sum.keys += max(status.Keys, 0)
		}
	}
	return sum
}

// missing selects the shards whose local replica is absent, corrupt or still being added.
func (s *Storage) missing(live []*kvdpb.Descriptor) (shards []*kvdpb.Descriptor) {
	complete := func(r *kvdpb.Replica) bool { return r.Member == s.c.Identity.Member && !r.Joining }
	for _, d := range live {
		if _, running := s.c.Manager.Replica(d.Shard); !running || s.c.Quarantined(d.Shard) || !slices.ContainsFunc(d.Replicas, complete) {
			shards = append(shards, d)
		}
	}
	return shards
}

func (s *Storage) describeRemote(ctx context.Context) []router.ShardInfo {
	infos, _, _ := s.c.Router.ShardsAmong(ctx, s.missing) // fails only if there are no shards
	return infos
}

// clusterStateBytes returns the size of the placement group's store, which every member has. It
// skips files that it cannot inspect, which have usually just been deleted.
func (s *Storage) clusterStateBytes() (size int64) {
	_ = filepath.Walk(filepath.Join(s.c.Dir, joining.PlacementDir), func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			size += info.Size()
		}
		return nil
	})
	return size
}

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
