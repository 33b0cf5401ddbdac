package shard

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/cespare/xxhash/v2"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// ErrStaleCopy means that this replica cannot serve the read in place of the owner. Its shard
// descriptor has a different generation than the read expects, or it lacks the requested history.
var ErrStaleCopy = errors.New("the replica's copy cannot vouch for the read")

// Copy is a snapshot of this replica's state, whether or not the replica is the owner. It should be
// closed quickly, and is not safe for concurrent use.
type Copy struct {
	sn       *mvcc.Snapshot
	view     *shardstate.View
	revision int64
}

// maxCopyAttempts limits Copy's retries when the descriptor changes concurrently, which is rare.
const maxCopyAttempts = 8

// Copy opens a snapshot for reading at revision rev, or at the replica's own revision if rev is
// zero. It first waits until the replica has reached the raft index in the argument applied.
//
// Copy fails with ErrStaleCopy if rev has been compacted, or if the shard's descriptor does not
// have the given generation. A generation of zero matches any descriptor.
//
// The read is linearizable if revision, applied index and generation come from the owner
// (Request.Confirm).
func (r *Replica) Copy(ctx context.Context, generation, applied uint64, rev int64) (*Copy, error) {
	sn, v, err := capture(ctx, r, generation, applied, rev, func(store *mvcc.Store) (*mvcc.Snapshot, error) {
		sn := store.NewSnapshot()
		err := sn.Err()
		if err != nil {
			sn.Close()
		}
		return sn, err
	})
	if err != nil {
		return nil, err
	}
	var s shardstate.State
	progress, err := sn.GetLocal(shardstate.ProgressRecord)
	if err == nil {
		err = s.Load(nil, progress)
	}
	if err != nil {
		sn.Close()
		return nil, fmt.Errorf("shard %d: read progress: %w", r.cfg.Shard, err)
	}
	return &Copy{sn: sn, view: v, revision: s.LastRevision}, nil
}

// instant is a point-in-time view of a store: an mvcc.Snapshot or an mvcc.Pin.
type instant interface {
	AppliedIndex() uint64
	CompactRevision() int64
	Close()
}

// capture opens a point-in-time view of the store by calling take, with the checks described at
// [Replica.Copy]. It also returns the shard state that matches the view.
func capture[T instant](ctx context.Context, r *Replica, generation, applied uint64,
	rev int64, take func(*mvcc.Store) (T, error)) (none T, _ *shardstate.View, _ error) {
	if r.store.Load() == nil {
		return none, nil, ErrClosed
	}
	if err := r.AwaitApplied(ctx, applied); err != nil {
		return none, nil, fmt.Errorf("shard %d: wait for index %d: %w", r.cfg.Shard, applied, err)
	}
	for range maxCopyAttempts {
		in, err := take(r.store.Load())
		if err != nil {
			return none, nil, fmt.Errorf("shard %d: snapshot: %w", r.cfg.Shard, err)
		}
		// The snapshot may contain entries that the store has committed but that are not yet
		// visible in r.view. Wait for them.
		err = r.AwaitApplied(ctx, in.AppliedIndex())
		switch v := r.view.Load(); {
		case err != nil:
		case v.Index > in.AppliedIndex():
			// The shard state changed after the snapshot was taken. Try again.
		case v.Desc == nil:
			err = ErrStaleCopy
		case generation != 0 && generation != v.Generation():
			err = fmt.Errorf("%w: generation %d, not %d", ErrStaleCopy, v.Generation(), generation)
		case rev > 0 && rev < in.CompactRevision():
			err = fmt.Errorf("%w: compacted at %d", ErrStaleCopy, in.CompactRevision())
		default:
			return in, v, nil
		}
		in.Close()
		if err != nil {
			return none, nil, err
		}
	}
	return none, nil, ErrStaleCopy
}

// Revision returns the copy's highest applied revision. The copy is exactly the shard's state at
// that revision.
func (c *Copy) Revision() int64 { return c.revision }

// CompactRevision returns the compaction revision as of the copy.
func (c *Copy) CompactRevision() int64 { return c.sn.CompactRevision() }

// Applied returns the index of the last raft entry that was applied when the copy was taken.
func (c *Copy) Applied() uint64 { return c.sn.AppliedIndex() }

// Generation returns the generation of the copy's descriptor.
func (c *Copy) Generation() uint64 { return c.view.Generation() }

// Span returns the keys that the shard holds in the copy.
func (c *Copy) Span() keyspace.Span { return c.view.Span }

// Close releases the copy.
func (c *Copy) Close() { c.sn.Close() }

// Head, Get, Range, Children, Versions, Hash, HashFrom, HashPart, StateHash and Count read the
// copy; see mvcc.Snapshot. Callers must read only keys within Span.

func (c *Copy) Head(key []byte) (mvcc.Head, error) { return c.sn.Head(key) }

func (c *Copy) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) { return c.sn.Get(key, rev) }

func (c *Copy) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	return c.sn.Range(ctx, span, o, fn)
}

func (c *Copy) Children(ctx context.Context, q mvcc.ChildQuery) ([]mvcc.Child, []byte, error) {
	return c.sn.Children(ctx, q)
}

func (c *Copy) Versions(ctx context.Context, span keyspace.Span, from, to int64, fn func(*mvcc.Version) error) error {
	return c.sn.Versions(ctx, span, from, to, fn)
}

func (c *Copy) Hash(ctx context.Context, span keyspace.Span, rev int64) (uint32, error) {
	return c.sn.Hash(ctx, span, rev)
}

func (c *Copy) HashFrom(ctx context.Context, span keyspace.Span, from, rev int64) (uint32, error) {
	return c.sn.HashFrom(ctx, span, from, rev)
}

func (c *Copy) HashPart(ctx context.Context, span keyspace.Span, from, rev, maxBytes int64) (sum uint32, end []byte, err error) {
	return c.sn.HashPart(ctx, span, from, rev, maxBytes)
}

func (c *Copy) StateHash(ctx context.Context, span keyspace.Span, rev int64) (uint32, error) {
	return c.sn.StateHash(ctx, span, rev)
}

func (c *Copy) Count(ctx context.Context, span keyspace.Span, rev int64) (int64, error) {
	return c.sn.Count(ctx, span, rev)
}

// Leases returns two checksums for comparing replicas. state covers the shard's state record, and
// sum covers its client lease records.
//
// Lease records have no revision at which two replicas could be compared, so the state checksum
// serves instead. The state record counts an epoch's lease commands and records splits, so it
// changes whenever the lease records change. Two replicas with the same state checksum must
// therefore have the same lease records, even at different applied indexes.
func (c *Copy) Leases() (state, sum uint64, err error) {
	record, err := c.sn.GetLocal(shardstate.StateRecord)
	if err != nil {
		return 0, 0, fmt.Errorf("read state of shard: %w", err)
	}
	d := xxhash.New()
	err = shardstate.ScanLeases(c.sn, c.Span(), func(name, record []byte) error {
		// Only the record needs a length prefix, because all names have the same length. Writing to
		// a digest cannot fail.
		_, _ = d.Write(name)
		_, _ = d.Write(binary.LittleEndian.AppendUint64(nil, uint64(len(record))))
		_, _ = d.Write(record)
		return nil
	})
	if err != nil {
		return 0, 0, fmt.Errorf("read leases: %w", err)
	}
	return xxhash.Sum64(record), d.Sum64(), nil
}
