package serving

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

// storage adds up the replicas of a cluster that are here.
type storage struct {
	replicas *manager.Manager
	stores   func() []*mvcc.Store
	// shown is the largest size reported since the last defragmentation.
	shown   atomic.Int64
	history historyMeter
}

func (s *storage) sum() api.Storage {
	// A store that holds nothing is at revision 1, as etcd's.
	sum := api.Storage{Revision: 1}
	s.replicas.Each(func(r *shard.Replica) bool {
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
	// Some of the bytes in use are still in memory. Clients expect a size that includes them and
	// that, like etcd's, falls only with a defragmentation.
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

// live is how many bytes of all that is stored are in use.
func (s *storage) live() int64 { return s.sum().LiveBytes }

// compactedTo reports whether all replicas have learned that history below a revision may go.
func (s *storage) compactedTo(revision int64) bool {
	return !slices.ContainsFunc(s.stores(), func(store *mvcc.Store) bool { return store.CompactRevision() < revision })
}

// historyShare estimates which share of the bytes in use is history.
func (s *storage) historyShare(ctx context.Context) (float64, error) {
	var replicas []*shard.Replica
	s.replicas.Each(func(r *shard.Replica) bool {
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
