package shard

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/keycache"
)

// latchedReader reads the newest state of keys that its request has latched. It uses cached key
// metadata ([keycache.Heads]) if possible, and otherwise a snapshot that it opens on first use. It
// does not matter when that snapshot is taken: the latches block later writes, and all earlier
// ones have applied, except for the [txn.StagedWrites] that the reader shows on top of the store.
type latchedReader struct {
	t  *tenure
	sn *mvcc.Snapshot
	// bulkBytes is the size of the bulk deletes that the request has planned.
	bulkBytes int64
	// staged is the result of unapplied, or nil before its first call.
	staged *eval.OverlayWrites
}

var noWrites eval.OverlayWrites

// unapplied returns the committed writes that the store may lack. They must be loaded before the
// store or the key cache is read, because they may be applied at any time.
func (r *latchedReader) unapplied() *eval.OverlayWrites {
	if r.staged == nil {
		r.staged = &noWrites
		if w := r.t.parts.Unapplied(); w != nil {
			r.staged = w.Keys()
		}
	}
	return r.staged
}

// at returns a reader for a revision, where 0 is the newest.
func (r *latchedReader) at(rev int64) eval.Reader {
	if rev != 0 || r.unapplied() == &noWrites {
		return r.snapshot()
	}
	return eval.OverlayReader{Writes: r.staged, Base: r.snapshot()}
}

func (r *latchedReader) snapshot() *mvcc.Snapshot {
	if r.sn == nil {
		r.unapplied()
		r.sn = r.t.store().NewSnapshot()
	}
	return r.sn
}

func (r *latchedReader) close() {
	r.staged = nil
	if r.sn != nil {
		r.sn.Close()
		r.sn = nil
	}
}

func (r *latchedReader) Head(key []byte) (mvcc.Head, error) {
	if h, changed := r.unapplied().Head(key); changed {
		return h, nil
	}
	s := r.t.heads.Get(key)
	if s.Known {
		return s.Head, nil
	}
	var h mvcc.Head
	var err error
	if slot := r.borrow(s); slot != nil {
		h, err = slot.Snapshot.Head(key)
		slot.Unlock()
	} else {
		h, err = r.snapshot().Head(key)
	}
	if err == nil {
		r.t.heads.Put(key, h)
	}
	return h, err
}

func (r *latchedReader) Get(key []byte, rev int64) (*mvccpb.KeyValue, error) {
	if rev != 0 {
		return r.snapshot().Get(key, rev)
	}
	if kv, changed := r.unapplied().Get(key); changed {
		return kv, nil
	}
	s := r.t.heads.Get(key)
	if s.Known && !s.Head.Exists {
		// The cache shows that the key does not exist, so skip the read. Comparing an absent key is
		// the most common compare.
		return nil, nil
	}
	if slot := r.borrow(s); slot != nil {
		defer slot.Unlock()
		return slot.Snapshot.Get(key, 0)
	}
	return r.snapshot().Get(key, 0)
}

// borrow returns one of the snapshots that single-key reads share (see [keycache.Snapshots]). It
// returns nil if none is usable, or if the reader has already opened its own snapshot.
func (r *latchedReader) borrow(s keycache.State) *keycache.Slot {
	if r.sn != nil {
		return nil
	}
	return r.t.borrowSnapshot(s)
}

func (r *latchedReader) Range(ctx context.Context, span keyspace.Span, o mvcc.RangeOptions, fn func(*mvccpb.KeyValue) bool) error {
	return r.at(o.Rev).Range(ctx, span, o, fn)
}

func (r *latchedReader) Count(ctx context.Context, span keyspace.Span, rev int64) (int64, error) {
	return r.at(rev).Count(ctx, span, rev)
}

// readError converts a store error to a client error.
func (r *Replica) readError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, mvcc.ErrCompacted):
		return rpctypes.ErrGRPCCompacted
	case errors.Is(err, mvcc.ErrClosed):
		return r.notOwner()
	case errors.Is(err, mvcc.ErrCorrupt):
		return r.corrupt(err)
	}
	return err
}

var _ eval.Attacher = (*latchedReader)(nil)

// Attachable implements eval.Attacher.
func (r *latchedReader) Attachable(lease int64, key []byte) bool {
	return r.t.attachments.attachable(lease, key)
}
