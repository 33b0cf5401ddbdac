package shard

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/eval"
)

// Bulk deletes
//
// The key names of a large delete do not fit into a raft command. The log holds a span and a count
// instead (mvcc.BulkDelete), and each replica reads the keys when it applies the entry. The store
// and the watches get one tombstone per key, in one batch and one revision, as for any delete.
//
// Every replica finds the keys that the owner counted, because:
//
//  1. The span is latched for writing from the count until the entry or its decision is applied. So
//     no write to the span comes between them in the log, and none shares their entry.
//  2. An entry with a bulk delete never shares a store batch with earlier entries, so their effects
//     are visible when it reads.
//  3. No earlier effect of the same transaction changes a key that the bulk delete finds.

// errDeleteTooLarge rejects a delete that the store could not apply in one batch.
var errDeleteTooLarge = status.Errorf(codes.InvalidArgument,
	"kvd: cannot delete more than %d MiB of key names from one shard in one revision: delete smaller ranges, or split the shard",
	mvcc.MaxBulkDeleteBytes>>20)

var _ eval.BulkDeleter = (*latchedReader)(nil)

// PlanBulkDelete implements eval.BulkDeleter.
func (r *latchedReader) PlanBulkDelete(ctx context.Context, span keyspace.Span) ([]mvcc.Effect, error) {
	e, size, err := planBulkDelete(ctx, r.snapshot(), span, 0, r.bulkBytes)
	r.bulkBytes += size
	if err != nil || e.Changes() == 0 {
		return nil, err
	}
	return []mvcc.Effect{e}, nil
}

// planBulkDelete counts the keys that a bulk delete of span would remove, and returns the effect
// and its size. used is the size of the request's earlier bulk deletes, which count toward the same
// limit.
func planBulkDelete(ctx context.Context, sn *mvcc.Snapshot, span keyspace.Span, lease, used int64) (e mvcc.Effect, size int64, err error) {
	budget := mvcc.MaxBulkDeleteBytes - used
	if e, err = sn.PlanBulkDelete(ctx, span, lease, &budget); errors.Is(err, mvcc.ErrBulkDeleteTooLarge) {
		err = errDeleteTooLarge
	}
	return e, mvcc.MaxBulkDeleteBytes - used - budget, err
}

// condenseFrom is the threshold for a standby to use bulk deletes. If the keys of one revision
// total at least this many bytes, the standby logs the deletions as key ranges instead of key by
// key.
const condenseFrom = 4 << 20

// condense replaces the single-key deletions of t with bulk deletes if t is large. t is a revision
// that a standby copies from its source cluster, and must be the only revision in its raft command.
func (r *latchedReader) condense(ctx context.Context, t *command.Txn) (err error) {
	size := int64(0)
	for i := range t.Effects {
		size += mvcc.BulkDeleteSize(t.Effects[i].Key)
	}
	switch {
	case size < condenseFrom:
		return nil
	case size > mvcc.MaxBulkDeleteBytes:
		return errDeleteTooLarge
	}
	t.Effects, t.Subs, err = r.snapshot().Condense(ctx, t.Effects, t.Subs)
	return err
}

// expand replaces each bulk delete among a transaction's effects with one tombstone per key. subs
// holds the sub-revisions of the effects, or is nil if they are numbered from 0.
func (m *machine) expand(effects []mvcc.Effect, subs []int64) ([]mvcc.Effect, []int64, error) {
	if !slices.ContainsFunc(effects, func(e mvcc.Effect) bool { return e.Bulk != nil }) {
		return effects, subs, nil
	}
	sn := m.r.store.Load().NewSnapshot()
	defer sn.Close()
	var all []mvcc.Effect
	var allSubs []int64
	for i := range effects {
		e, first := &effects[i], len(all)
		if e.Bulk == nil {
			all = append(all, *e)
		} else {
			var exact bool
			var err error
			if all, exact, err = sn.Expand(all, e); err != nil {
				return nil, nil, fmt.Errorf("read the keys to delete in %v: %w", e.BulkSpan(), err)
			}
			if !exact {
				// Only log the mismatch. The owner may be the replica that has diverged, so the
				// other replicas must not stop here. The corruption check, which compares the
				// replicas, finds the replica to replace.
				m.r.log.Error("this replica and the shard's owner disagree on the number of keys to delete; one of them has diverged",
					zap.Stringer("span", e.BulkSpan()), zap.Int64("owner-keys", e.Bulk.Count))
			}
		}
		for n := 0; subs != nil && n < len(all)-first; n++ {
			allSubs = append(allSubs, subs[i]+int64(n))
		}
	}
	return all, allSubs, nil
}
