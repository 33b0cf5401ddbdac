package mvcc

import (
	"bytes"
	"context"
	"errors"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// BulkDelete turns an Effect into the deletion of all live keys in [Effect.Key, End). A large
// delete then need not list its keys in the Raft log. Instead, each replica looks up the keys and
// writes one tombstone per key (Snapshot.Expand). The keys must therefore not change between the
// planning of the delete and its application.
type BulkDelete struct {
	// End is exclusive.
	End []byte
	// Count is the number of deleted keys. Each key uses one sub-revision, consecutively and in key
	// order.
	Count int64
	// Lease, unless 0, restricts the deletion to the keys that are attached to that lease.
	Lease int64
}

const (
	// MaxBulkDeleteBytes limits the total size of the keys that one revision deletes in one store,
	// as measured by BulkDeleteSize. A batch holds each key up to four times, and Pebble rejects a
	// batch of 4 GiB.
	MaxBulkDeleteBytes = 768 << 20
	// bulkKeyOverhead is the number of bytes that is added to the length of each deleted key. It
	// covers the rest of the tombstone's rows, including the record of who deleted the key.
	bulkKeyOverhead = 64
)

// ErrBulkDeleteTooLarge means that a deletion exceeds MaxBulkDeleteBytes.
var ErrBulkDeleteTooLarge = errors.New("mvcc: too many keys to delete in one revision")

// Changes returns the number of keys that the effect changes. The effect uses one sub-revision for
// each key.
func (e *Effect) Changes() int64 {
	if e.Bulk != nil {
		return e.Bulk.Count
	}
	return 1
}

// BulkSpan returns the span of an effect whose Bulk is set.
func (e *Effect) BulkSpan() keyspace.Span { return keyspace.Span{Start: e.Key, End: e.Bulk.End} }

// LiveKeys calls fn with each live key of span and its lease, in order, until fn returns false.
// With a lease other than 0 it visits only the keys attached to that lease. The key is valid during
// the call.
func (sn *Snapshot) LiveKeys(ctx context.Context, span keyspace.Span, lease int64, fn func(key []byte, lease int64) bool) error {
	if lease != 0 {
		var stopped error
		rows := 0
		err := sn.Leased(lease, span, func(key []byte) bool {
			if rows++; rows%checkEvery == 0 {
				stopped = sn.proceed(ctx)
			}
			return stopped == nil && fn(key, lease)
		})
		return errors.Join(err, stopped)
	}
	return sn.walk(ctx, span, 0, false, true, func(key []byte, mod int64, row []byte) (bool, error) {
		v, ok := decodeVersion(row, mod)
		if !ok {
			return false, corruptVersion(key, mod)
		}
		return v.tombstone || fn(key, v.lease), nil
	})
}

// PlanBulkDelete returns one effect that deletes all live keys of span, or, if lease is not 0, only
// the keys attached to that lease. The effect's Count may be 0. PlanBulkDelete subtracts the size
// of the keys from budget, and fails with ErrBulkDeleteTooLarge if the budget is exceeded.
func (sn *Snapshot) PlanBulkDelete(ctx context.Context, span keyspace.Span, lease int64, budget *int64) (Effect, error) {
	bulk := &BulkDelete{End: span.End, Lease: lease}
	err := sn.LiveKeys(ctx, span, lease, func(key []byte, _ int64) bool {
		bulk.Count++
		*budget -= BulkDeleteSize(key)
		return *budget >= 0
	})
	if err == nil && *budget < 0 {
		err = ErrBulkDeleteTooLarge
	}
	return Effect{Key: span.Start, Tombstone: true, Bulk: bulk}, err
}

// BulkDeleteSize returns the number of bytes that the deletion of key counts toward
// MaxBulkDeleteBytes.
func BulkDeleteSize(key []byte) int64 { return int64(len(key)) + bulkKeyOverhead }

// Expand appends to dst the tombstones that a bulk delete stands for, at most Count of them. exact
// reports whether the store has exactly Count matching keys. It is false only if this replica has
// diverged from the replica that planned the delete.
func (sn *Snapshot) Expand(dst []Effect, e *Effect) (_ []Effect, exact bool, err error) {
	var slab kvSlab
	left := e.Bulk.Count
	err = sn.LiveKeys(context.Background(), e.BulkSpan(), e.Bulk.Lease, func(key []byte, lease int64) bool {
		if left--; left < 0 {
			return false
		}
		slab.given++
		dst = append(dst, Effect{Key: slab.copy(key), Tombstone: true, Detach: lease})
		return true
	})
	return dst, left == 0, err
}

// minRun is the shortest run of consecutive deletions that Condense replaces.
const minRun = 8

// Condense is the inverse of Expand: it replaces runs of deletions in one revision by bulk deletes.
// subs numbers the effects. The snapshot must show the state just before the revision.
func (sn *Snapshot) Condense(ctx context.Context, effects []Effect, subs []int64) (out []Effect, outSubs []int64, err error) {
	for i := 0; i < len(effects); {
		e, n := effects[i], 0
		leases := []int64{0}
		if e.Detach != 0 {
			leases = append(leases, e.Detach)
		}
		for _, lease := range leases {
			run, err := sn.runOfDeletions(ctx, effects[i:], subs[i:], lease)
			if err != nil {
				return nil, nil, err
			}
			if run > n && run >= minRun {
				end := keyspace.Key(effects[i+run-1].Key).End
				e, n = Effect{Key: e.Key, Tombstone: true, Bulk: &BulkDelete{End: end, Count: int64(run), Lease: lease}}, run
			}
		}
		out, outSubs = append(out, e), append(outSubs, subs[i])
		i += max(n, 1)
	}
	return out, outSubs, nil
}

// runOfDeletions returns how many of the first effects could be replaced by one bulk delete: they
// delete consecutive live keys, in the order in which [Snapshot.LiveKeys] visits them.
func (sn *Snapshot) runOfDeletions(ctx context.Context, effects []Effect, subs []int64, lease int64) (n int, err error) {
	// plain reports whether effect i can be part of a bulk delete. It must be an ordinary deletion:
	// the first change of its key in the revision, with Gap and Ended unset. Its sub-revision must
	// directly follow that of the previous effect.
	plain := func(i int) bool {
		return i < len(effects) && effects[i].Tombstone && !effects[i].Gap && effects[i].Ended == nil && subs[i] == subs[0]+int64(i)
	}
	if !plain(0) || !plain(minRun-1) {
		return 0, nil
	}
	err = sn.LiveKeys(ctx, keyspace.Span{Start: effects[0].Key, End: keyspace.Max()}, lease, func(key []byte, attached int64) bool {
		if !bytes.Equal(key, effects[n].Key) || attached != effects[n].Detach {
			return false
		}
		n++
		return plain(n)
	})
	return n, err
}
