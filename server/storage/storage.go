package storage

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/shard"
)

// Storage manages the replicas of a cluster that are on this member.
type Storage struct {
	// Guard enforces the quota and the disk reserve.
	Guard *space.Guard
	c     *cluster.Cluster
	// shown is the largest database size that was reported to clients since the last
	// defragmentation.
	shown   atomic.Int64
	history historyMeter
	index   raftIndex
	remote  *remoteShards
	eraser  *eraser
	erasure erasure
}

// Open creates the storage manager. It must be called before the cluster starts.
func Open(c *cluster.Cluster, alarms space.Alarms) *Storage {
	s := &Storage{c: c, erasure: erasure{c: c}}
	s.remote = newRemoteShards(s.describeRemote, c.Config.ElectionTimeout/2)
	c.OnClose(s.remote.close)
	s.eraser = newEraser(s.erasure.attempt, c.Log)
	c.OnClose(s.eraser.close)
	cfg := space.Config{
		Member: c.Identity.Member, Quota: c.QuotaBytes, Reserve: c.Config.DiskReserveBytes, Alarms: alarms,
		Size: s.LiveBytes, Reclaim: s.withGuardTimeout(s.shrink), FreeGarbage: s.withGuardTimeout(s.freeDiscarded), Logger: c.Log.Named("space"),
		Removed: func(member uint64) bool { return !slices.Contains(c.Placement.View().Everybody(), member) },
	}
	if c.Tenant == nil { // the host cluster watches the disks for all tenants
		cfg.Disks = c.Host.Disks.Space
		cfg.Needed = func() bool { return c.Host.Disks.Health.Shortage().Needed }
	}
	s.Guard = space.New(cfg)
	c.OnClose(s.Guard.Close)
	return s
}

// Feature returns the background loops: limiting the size of history and, in a tenant, checking the
// quota.
func (s *Storage) Feature() feature.Feature {
	loops := []feature.Loop{s.limitHistory}
	if s.c.Tenant != nil { // the host cluster starts Guard.Watch earlier, before the cluster is ready
		loops = append(loops, s.Guard.Watch)
	}
	return feature.Feature{Periodic: loops}
}

// Sum returns the totals of the local replicas.
func (s *Storage) Sum() api.Storage {
	// As in etcd, an empty store is at revision 1.
	sum := api.Storage{Revision: 1}
	s.c.Manager.Each(func(r *shard.Replica) bool {
		if !r.FrozenForMerge() {
			sizes := r.Sizes()
			sum.DiskBytes += sizes.DiskBytes
			sum.LiveBytes += sizes.LiveBytes
		}
		applied, revision := r.Applied()
		sum.Applied += applied
		sum.Revision = max(sum.Revision, revision)
		return true
	})
	// Some live data is still only in memtables, but clients expect the database size to include
	// it. As in etcd, the reported size must also decrease only after a defragmentation.
	sum.DiskBytes = max(sum.DiskBytes, sum.LiveBytes)
	for {
		shown := s.shown.Load()
		if sum.DiskBytes <= shown {
			sum.DiskBytes = shown
			return sum
		}
		if s.shown.CompareAndSwap(shown, sum.DiskBytes) {
			return sum
		}
	}
}

// LiveBytes returns the stored bytes that are in use.
func (s *Storage) LiveBytes() int64 { return s.Sum().LiveBytes }

// surplusTimeout is a quarter of the time for which the scheduler waits for a report.
const surplusTimeout = 500 * time.Millisecond

// SurplusBytes estimates the disk space that the local replicas will free automatically. It
// returns 0 if the replicas' files cannot be listed in time, because a member whose report is late
// would get no repairs.
func (s *Storage) SurplusBytes() (bytes int64) {
	began := time.Now()
	for _, store := range s.c.Stores() {
		if time.Since(began) > surplusTimeout {
			return 0
		}
		bytes += store.SurplusBytes()
	}
	return max(bytes, 0)
}

// compactedTo reports whether all local replicas have applied a compaction up to revision.
func (s *Storage) compactedTo(revision int64) bool {
	return !slices.ContainsFunc(s.c.Stores(), func(store *mvcc.Store) bool { return store.CompactRevision() < revision })
}

// HistoryShare estimates the fraction of the bytes in use that old key versions take up.
func (s *Storage) HistoryShare(ctx context.Context) (float64, error) {
	var replicas []*shard.Replica
	s.c.Manager.Each(func(r *shard.Replica) bool {
		replicas = append(replicas, r)
		return true
	})
	var history, all float64
	for _, r := range replicas {
		size := float64(r.Sizes().LiveBytes)
		if size == 0 {
			continue
		}
		share, err := r.HistoryShare(ctx)
		if err := errors.Join(err, ctx.Err()); err != nil {
			return 0, err
		}
		history, all = history+share*size, all+size
	}
	return history / max(all, 1), nil
}
