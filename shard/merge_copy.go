package shard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/version"
)

// The copy that a left shard makes of its right neighbour
//
// It is made in passes, each of one snapshot of this member's replica of the right shard.
// Most of it is copied while that is served still (CopyAhead); what is left once it is
// frozen, and holds up its requests, is what was written of late, and the leases (CopyFrom).
//
//  1. The first pass brings the history from the shard's compaction revision C on, in the
//     order of keys. Its mark is the last revision B that the snapshot had applied: a shard
//     applies revisions in rising order, so that what it applies later is above B.
//  2. A pass that goes on from a mark brings all events above it, in their order. They are all
//     there as long as the shard's compaction revision is at most B, or nothing was written since.
//     Else what was written and superseded since B may be collected, the deletion of a key in the
//     copy for one, and the copy begins again: while the shard is served, unless a compaction above
//     B comes in the few milliseconds before the freeze.
//  3. So what a sealed copy holds is the shard's whole history from C on, whoever made which pass.
//     The compaction revision of the seal may be above C: what lies between is history that was not
//     collected yet, and is collected where it is absorbed.
//
// Passes are numbered, and a chunk applies as the next one of its pass only, in the epoch of who
// sent it. A pass that ends in the middle leaves what it has sent in the copy. Whoever goes on from
// the mark sends that again, with all that followed, so that nothing of it is wrong or in a wrong
// order.

var (
	// ErrTooLargeToMerge says that a shard holds more than goes through a log.
	ErrTooLargeToMerge = errors.New("the shard is too large to be merged")
	// errCopyStopped says that a copy is not wanted any more.
	errCopyStopped = errors.New("the copy is not wanted any more")
	// errReplicaLags says that this member's replica is behind what was copied before.
	errReplicaLags = errors.New("this member's replica of the shard lags")
)

// CopyAhead copies the right neighbour, of which right is this member's replica, into the shard, on
// its owner, while it is served: until little is left, or for aheadPasses passes. It fails with
// ErrTooLargeToMerge where the copy takes more than limit bytes. Before each chunk it asks whether
// the copy is still wanted.
func (r *Replica) CopyAhead(ctx context.Context, right *Replica, attempt uint64, limit int64, wanted func() bool) error {
	for n := 1; ; n++ {
		m := r.Merge()
		if m.Absorbing == attempt && (m.Sealed || m.Ready) {
			return nil
		}
		c, err := newCopier(r, attempt, limit)
		if err == nil {
			c.wanted = wanted
			err = c.copy(ctx, right, func(s *shardstate.State) (*kvdpb.AbsorbSeal, *kvdpb.AbsorbMark, error) {
				return nil, &kvdpb.AbsorbMark{Revision: s.LastRevision}, nil
			}, n >= shardstate.AheadPasses)
		}
		if err != nil {
			return fmt.Errorf("copy shard %d ahead into shard %d: %w", right.cfg.Shard, r.cfg.Shard, err)
		}
	}
}

// CopyFrom copies what is left to be copied of the frozen right neighbour, and seals the copy. It
// fails with ErrTooLargeToMerge like CopyAhead.
func (r *Replica) CopyFrom(ctx context.Context, right *Replica, attempt uint64, limit int64) error {
	if m := r.Merge(); m.Absorbing == attempt && m.Sealed {
		return nil
	}
	c, err := newCopier(r, attempt, limit)
	if err == nil {
		err = c.copy(ctx, right, func(s *shardstate.State) (*kvdpb.AbsorbSeal, *kvdpb.AbsorbMark, error) {
			if s.Frozen.GetAttempt() != attempt {
				return nil, nil, &RejectedError{Rejection: shardstate.NoSuchMerge}
			}
			return &kvdpb.AbsorbSeal{}, nil, nil
		}, false)
	}
	if err != nil {
		return fmt.Errorf("copy shard %d into shard %d: %w", right.cfg.Shard, r.cfg.Shard, err)
	}
	return nil
}

// copier makes a pass.
type copier struct {
	r      *Replica
	limit  int64
	wanted func() bool
	begin  *kvdpb.ShardAbsorbBegin
	// named: the log knows writers.
	named bool
	// mark is what the pass goes on from, unless nil.
	mark *kvdpb.AbsorbMark
	// bytes is what the copy takes, sent what the pass has added to it.
	bytes, sent int64
	chunk       *kvdpb.ShardAbsorbChunk
	size        int
}

// newCopier begins a pass of an attempt, of which the shard has a copy that is not whole.
func newCopier(r *Replica, attempt uint64, limit int64) (*copier, error) {
	t := r.tenure.Load()
	if t == nil || !t.Serves() {
		return nil, r.notOwner()
	}
	a := r.view.Load().Absorbing
	if a.GetBegin().GetAttempt() != attempt {
		return nil, &RejectedError{Rejection: shardstate.NoSuchMerge}
	}
	return &copier{
		r: r, limit: limit, wanted: func() bool { return true }, begin: a.Begin, named: r.Level() >= version.Level3, mark: a.Mark, bytes: a.Bytes,
		chunk: &kvdpb.ShardAbsorbChunk{Attempt: attempt, Epoch: t.epoch, Pass: r.passes.next(a.Pass)},
	}, nil
}

// passCounter numbers the passes that a process begins.
type passCounter struct{ used atomic.Uint64 }

// next returns a number above that of the last pass that applied, which no pass of
// this process had.
func (c *passCounter) next(last uint64) uint64 {
	for {
		used := c.used.Load()
		if next := max(used, last) + 1; c.used.CompareAndSwap(used, next) {
			return next
		}
	}
}

// copy makes the pass. end tells from the state in the snapshot what its last chunk carries; the
// copier fills the seal in, and says in the mark whether the copy is ready, as it is if must.
func (c *copier) copy(ctx context.Context, right *Replica, end func(*shardstate.State) (*kvdpb.AbsorbSeal, *kvdpb.AbsorbMark, error), must bool) error {
	store := right.store.Load()
	if store == nil {
		return ErrClosed
	}
	sn := store.NewSnapshot()
	defer sn.Close()
	if err := sn.Err(); err != nil {
		return err
	}
	s := &shardstate.State{}
	if err := s.LoadFrom(sn); err != nil {
		return err
	}
	span := keyspace.Span{Start: c.begin.GetStart(), End: c.begin.GetEnd()}
	seal, mark, err := end(s)
	switch {
	case err != nil:
		return err
	case !s.Span.Equal(span):
		return &RejectedError{Rejection: shardstate.BadMerge}
	case c.mark != nil && s.LastRevision < c.mark.GetRevision():
		return errReplicaLags
	}
	compact, last := sn.CompactRevision(), s.LastRevision
	goesOn := c.mark != nil && (compact <= c.mark.GetRevision() || last == c.mark.GetRevision())
	if goesOn {
		c.chunk.GoesOn = c.mark
		err = c.newer(ctx, sn, span, last)
	} else {
		c.chunk.Begin, c.bytes = compact, 0
		err = c.all(ctx, sn, span, max(last, compact))
	}
	if err != nil {
		return err
	}
	if seal != nil {
		if err := c.leases(ctx, sn, span); err != nil {
			return err
		}
		seal.Revision, seal.CompactRevision = max(last, sn.LastRevision()), compact
	}
	if mark != nil {
		mark.Ready = must || goesOn && c.sent <= shardstate.ChunkBytes
	}
	c.chunk.Seal, c.chunk.Mark = seal, mark
	return c.send(ctx)
}

// all copies the history of the shard up to a revision.
func (c *copier) all(ctx context.Context, sn *mvcc.Snapshot, span keyspace.Span, to int64) error {
	// last is the last one that its revision did not replace.
	var last *kvdpb.AbsorbedVersion
	return sn.Versions(ctx, span, c.chunk.Begin, to, func(v *mvcc.Version) error {
		copied := &kvdpb.AbsorbedVersion{
			Key: bytes.Clone(v.Key), Value: bytes.Clone(v.Value), Revision: v.Revision, Sub: v.Sub,
			Create: v.Create, Version: v.Version, Lease: v.Lease, Tombstone: v.Tombstone,
		}
		if c.named {
			copied.Writer = bytes.Clone(v.Writer)
		}
		if v.Passing {
			// The last one of a revision is to come last.
			return errors.Join(c.add(ctx, copied), c.add(ctx, last))
		}
		if copied.Ended = shardstate.EndedPut(v.Ended); copied.Ended != nil {
			copied.Ended.Value = bytes.Clone(copied.Ended.Value)
		}
		copied.Newest = last == nil || !bytes.Equal(v.Key, last.Key)
		last = copied
		return c.add(ctx, copied)
	})
}

// newer copies what was written above the mark.
func (c *copier) newer(ctx context.Context, sn *mvcc.Snapshot, span keyspace.Span, to int64) error {
	after := c.mark.GetRevision()
	if to <= after {
		return nil
	}
	// before is the last event of each key.
	before := map[string]*kvdpb.AbsorbedVersion{}
	var failed error
	_, err := sn.Events(ctx, span, after+1, to, 0, func(revision, sub int64, kv *mvccpb.KeyValue, tombstone bool) bool {
		v := &kvdpb.AbsorbedVersion{
			Key: kv.Key, Value: kv.Value, Revision: revision, Sub: sub, Create: kv.CreateRevision,
			Version: kv.Version, Lease: kv.Lease, Tombstone: tombstone, Newest: true,
		}
		last := before[string(kv.Key)]
		if last == nil {
			var old *mvccpb.KeyValue
			if old, failed = sn.GetAt(kv.Key, after); failed != nil {
				return false
			}
			v.Detach = old.GetLease()
		} else {
			v.Detach = last.Lease
		}
		if c.named {
			if v.Writer, failed = sn.WriterAt(kv.Key, revision); failed != nil {
				return false
			}
		}
		if tombstone && last != nil && last.Revision == revision {
			v.Ended = &kvdpb.EndedPut{Sub: last.Sub, Value: last.Value, Create: last.Create, Version: last.Version, Lease: last.Lease}
		}
		before[string(kv.Key)] = v
		failed = c.add(ctx, v)
		return failed == nil
	})
	return errors.Join(failed, err)
}

// leases copies the leases of the shard.
func (c *copier) leases(ctx context.Context, sn *mvcc.Snapshot, span keyspace.Span) error {
	return shardstate.ScanLeases(sn, span, func(_, record []byte) error {
		l := &kvdpb.LeaseRecord{}
		if err := proto.Unmarshal(record, l); err != nil {
			return fmt.Errorf("decode lease: %w", err)
		}
		if err := c.room(ctx, len(record)); err != nil {
			return err
		}
		c.chunk.Leases = append(c.chunk.Leases, l)
		return nil
	})
}

func (c *copier) add(ctx context.Context, v *kvdpb.AbsorbedVersion) error {
	if err := c.room(ctx, shardstate.VersionBytes(v)); err != nil {
		return err
	}
	c.chunk.Versions = append(c.chunk.Versions, v)
	return nil
}

// room counts what is about to be added to the chunk. A chunk that would get too large
// by it is sent before: what fits into a command alone may not with others.
func (c *copier) room(ctx context.Context, size int) error {
	c.sent += int64(size)
	if c.bytes+c.sent > c.limit {
		return fmt.Errorf("%w: it holds more than %d bytes with its history", ErrTooLargeToMerge, c.limit)
	}
	if c.size > 0 && c.size+size > shardstate.ChunkBytes {
		if err := c.send(ctx); err != nil {
			return err
		}
	}
	c.size += size
	return nil
}

// send proposes the chunk until it applied, and begins the next one. Another pass
// that was begun meanwhile ends this one.
func (c *copier) send(ctx context.Context) error {
	cmd := &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbChunk{AbsorbChunk: c.chunk}}
	for {
		if !c.wanted() {
			return errCopyStopped
		}
		err := c.r.proposer.propose(ctx, cmd)
		var rejected *RejectedError
		switch {
		case err == nil || c.applied():
			c.chunk = &kvdpb.ShardAbsorbChunk{Attempt: c.chunk.Attempt, Epoch: c.chunk.Epoch, Pass: c.chunk.Pass, Index: c.chunk.Index + 1}
			c.size = 0
			return nil
		case errors.As(err, &rejected), ctx.Err() != nil:
			return err
		}
		if !c.r.Serving() {
			return c.r.notOwner()
		}
		pause.For(ctx, driveRetryFirst)
	}
}

// applied tells whether the chunk is part of the copy.
func (c *copier) applied() bool {
	a := c.r.view.Load().Absorbing
	return a.GetBegin().GetAttempt() == c.chunk.Attempt && a.GetPass() == c.chunk.Pass && a.GetNext() > c.chunk.Index
}

// MergeBytes estimates what a merge would have to copy.
func (r *Replica) MergeBytes() (int64, error) {
	store, v := r.store.Load(), r.view.Load()
	if store == nil {
		return 0, ErrClosed
	}
	n, err := store.SpanBytes(v.Span)
	if err != nil {
		return 0, fmt.Errorf("shard %d: %w", r.cfg.Shard, err)
	}
	return n, nil
}
