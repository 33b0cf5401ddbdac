package shard

import (
	"context"
	"time"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// countTimeout limits how long [Replica.Status] spends counting keys when the store's own key count
// cannot be used.
const countTimeout = 20 * time.Millisecond

// Sizes returns the size of the replica's own span. It leaves out the rows that the store holds for
// the other shard of a split or merge.
func (r *Replica) Sizes() mvcc.Sizes {
	store, v := r.store.Load(), r.view.Load()
	if store == nil {
		return mvcc.Sizes{}
	}
	return store.SizesWithin(v.Span, v.Pending != nil)
}

// FrozenForMerge reports whether the shard has stopped serving in order to be merged into its left
// neighbor. The sizes that the neighbor reports may then already include this shard's data.
func (r *Replica) FrozenForMerge() bool { return r.view.Load().Frozen.GetAttempt() != 0 }

// liveKeys returns the number of live keys in the replica's span, or -1 if that is not known yet.
// It counts the keys itself when the store's total is not exact. The total is incomplete right
// after a start, split or merge. During an unfinished split, it also includes the child shard's
// keys.
func (r *Replica) liveKeys(store *mvcc.Store, sizes mvcc.Sizes) int64 {
	v := r.view.Load()
	if sizes.KeysExact && v.Pending == nil {
		return sizes.Keys
	}
	ctx, cancel := context.WithTimeout(context.Background(), countTimeout)
	defer cancel()
	sn := store.NewSnapshot()
	defer sn.Close()
	n, err := sn.Count(ctx, v.Span, 0)
	if err != nil {
		return -1
	}
	return n
}

// HistoryShare estimates the fraction of the replica's data that consists of old versions rather
// than current values.
func (r *Replica) HistoryShare(ctx context.Context) (float64, error) {
	store := r.store.Load()
	if store == nil {
		return 0, ErrClosed
	}
	live, err := liveShare(ctx, store, r.view.Load().Span.Intersect(keyspace.Users()))
	return 1 - live, err
}
