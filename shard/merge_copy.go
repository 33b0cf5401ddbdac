package shard

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// How a merge copies the right shard's data into the left shard
//
// The copy is made in passes, each from one snapshot of this member's replica of the right shard.
// Most data is copied while that shard is still served (CopyAhead). Only the recent writes and the
// leases are copied while it is frozen and its requests wait (CopyFrom). A pass ends with a mark,
// the revision from which the next pass continues. The last pass instead ends with a seal, which
// declares the copy complete.
//
//  1. The first pass copies the history from the shard's compaction revision C on, in key order.
//     Its mark is the last revision B in the snapshot. A shard applies revisions in order, so all
//     later writes are above B.
//  2. A pass that continues from a mark copies all events above it, in order. They all exist if the
//     shard's compaction revision is at most B, or if nothing was written since. Otherwise some may
//     have been garbage collected, such as the deletion of a copied key, and the copy restarts.
//     That happens while the shard is served, unless a compaction above B falls into the few
//     milliseconds before the freeze.
//  3. So a sealed copy holds the shard's whole history from C on, whichever owner made each pass.
//     The seal's compaction revision may be above C. The history in between is garbage collected by
//     the absorbing shard.
//
// Passes are numbered. A chunk applies only as the next one of its pass, and only in its sender's
// epoch. An interrupted pass leaves its chunks in the copy. The next pass starts from the mark and
// sends them again with all later events, so the copy stays correct and in order.

var (
	// ErrTooLargeToMerge means that a shard is too large to be copied through a raft log.
	ErrTooLargeToMerge = errors.New("the shard is too large to be merged")
	// errCopyStopped means that the caller canceled the copy.
	errCopyStopped = errors.New("the copy is not wanted any more")
	// errReplicaLags means that this member's replica of the right shard has not yet applied all
	// revisions that an earlier pass of the merge has copied.
	errReplicaLags = errors.New("this member's replica of the shard lags")
)

// CopyAhead copies the right neighbor's data into this shard for a merge, while the neighbor still
// serves requests. It must be called on the owner. right is this member's replica of the neighbor.
// CopyAhead returns when little data is left to copy, or after shardstate.AheadPasses passes. It
// calls wanted before each chunk, and fails if wanted returns false. It fails with
// ErrTooLargeToMerge if the copy exceeds limit bytes.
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

// CopyFrom copies the remaining data of the right neighbor, which must be frozen for the merge, and
// marks the copy as complete (sealed). Like CopyAhead, it may fail with ErrTooLargeToMerge.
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
			return &kvdpb.AbsorbSeal{Partners: s.ValidPartners()}, nil, nil
		}, false)
	}
	if err != nil {
		return fmt.Errorf("copy shard %d into shard %d: %w", right.cfg.Shard, r.cfg.Shard, err)
	}
	return nil
}

// copier runs one pass of a merge's copy. It reads one snapshot of the right shard, and proposes
// the data in chunks to the left shard's log.
type copier struct {
	r      *Replica
	limit  int64
	wanted func() bool
	begin  *kvdpb.ShardAbsorbBegin
	// mark holds the revision up to which earlier passes have copied. If it is nil, this pass
	// starts from scratch.
	mark *kvdpb.AbsorbMark
	// bytes is the size of the data that earlier passes have copied, and sent is the size that this
	// pass has added.
	bytes, sent int64
	chunk       *kvdpb.ShardAbsorbChunk
	// size is the size of chunk, and maxSize its limit (see nextChunkSize).
	size, maxSize int
}

const (
	// chunkSizeRange is the ratio of the largest limit of a chunk's size to the smallest.
	chunkSizeRange = 32
	// chunkTimeGoal is a quarter of the default election timeout.
	chunkTimeGoal = 250 * time.Millisecond
)

// nextChunkSize returns the size limit of the chunk that follows one with the given limit. That
// chunk was committed in took. Raft's heartbeats queue behind a chunk. On a slow link, a large
// chunk would thus depose the owner, and then each successor that resumes the merge. So a pass
// begins with small chunks, and they grow only while they commit within goal.
func nextChunkSize(limit int, took, goal time.Duration) int {
	if took > goal {
		return max(limit/2, shardstate.ChunkBytes/chunkSizeRange)
	}
	return min(2*limit, shardstate.ChunkBytes)
}

// newCopier starts a pass of a merge's copy. The shard must have begun the given merge attempt, and
// its copy must not be complete (sealed) yet.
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
		r: r, limit: limit, wanted: func() bool { return true }, begin: a.Begin, mark: a.Mark, bytes: a.Bytes,
		chunk:   &kvdpb.ShardAbsorbChunk{Attempt: attempt, Epoch: t.epoch, Pass: r.passes.next(a.Pass)},
		maxSize: shardstate.ChunkBytes / chunkSizeRange,
	}, nil
}

// passCounter gives each copy pass of a merge that this process starts a unique number.
type passCounter struct{ used atomic.Uint64 }

// next returns a pass number that is above last and that this process has not used.
func (c *passCounter) next(last uint64) uint64 {
	for {
		used := c.used.Load()
		if next := max(used, last) + 1; c.used.CompareAndSwap(used, next) {
			return next
		}
	}
}

// copy copies one snapshot of the right shard into the left shard, in chunks.
//
// The last chunk carries either a mark or a seal. A mark is the revision from which the next copy
// pass continues. A seal declares the copy complete. The callback end creates the mark or the seal
// from the shard state in the snapshot, and copy fills in the seal's revisions.
//
// copy sets the mark's Ready field if so little data is left that the right shard may stop serving,
// or if the argument must is true.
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
	if err := errors.Join(s.LoadFrom(sn), s.Txns.Load(sn)); err != nil {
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
	// A transaction may change a key several times in one revision. The variable last is the
	// version that was visited most recently, not counting versions that their own transaction
	// overwrote.
	var last *kvdpb.AbsorbedVersion
	return sn.Versions(ctx, span, c.chunk.Begin, to, func(v *mvcc.Version) error {
		copied := &kvdpb.AbsorbedVersion{
			Key: bytes.Clone(v.Key), Value: bytes.Clone(v.Value), Revision: v.Revision, Sub: v.Sub,
			Create: v.Create, Version: v.Version, Lease: v.Lease, Tombstone: v.Tombstone,
		}
		copied.Writer = bytes.Clone(v.Writer)
		if v.Passing {
			// The transaction that wrote v changed the same key again. Add v, and then add the
			// key's final version of that revision once more, so that the final version is written
			// last.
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

// newer copies the events that are newer than the revision at which the previous pass ended
// (c.mark), up to revision to.
func (c *copier) newer(ctx context.Context, sn *mvcc.Snapshot, span keyspace.Span, to int64) error {
	after := c.mark.GetRevision()
	if to <= after {
		return nil
	}
	// The map before holds the most recently visited event of each key.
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
		if v.Writer, failed = sn.WriterAt(kv.Key, revision); failed != nil {
			return false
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
		if err := c.reserve(ctx, len(record)); err != nil {
			return err
		}
		c.chunk.Leases = append(c.chunk.Leases, l)
		return nil
	})
}

func (c *copier) add(ctx context.Context, v *kvdpb.AbsorbedVersion) error {
	if err := c.reserve(ctx, shardstate.VersionBytes(v)); err != nil {
		return err
	}
	c.chunk.Versions = append(c.chunk.Versions, v)
	return nil
}

// reserve accounts for size bytes that are about to be added to the current chunk. It fails if the
// whole copy would exceed its size limit. If the chunk would grow too large, reserve first sends
// the chunk. This lets a large key version start a new chunk, because it may fit into a raft
// command only on its own.
func (c *copier) reserve(ctx context.Context, size int) error {
	c.sent += int64(size)
	if c.bytes+c.sent > c.limit {
		return fmt.Errorf("%w: it holds more than %d bytes with its history", ErrTooLargeToMerge, c.limit)
	}
	if c.size > 0 && c.size+size > c.maxSize {
		if err := c.send(ctx); err != nil {
			return err
		}
	}
	c.size += size
	return nil
}

// send proposes the current chunk, with retries, until it is applied, and then starts the next
// chunk. It fails if another copy pass has started meanwhile.
func (c *copier) send(ctx context.Context) error {
	cmd := &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_AbsorbChunk{AbsorbChunk: c.chunk}}
	began := time.Now()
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
			c.maxSize = nextChunkSize(c.maxSize, time.Since(began), c.r.cfg.scaled(chunkTimeGoal))
			return nil
		case errors.As(err, &rejected), ctx.Err() != nil:
			return err
		}
		if !c.r.Serving() {
			return c.r.notOwner()
		}
		timeutil.Sleep(ctx, driveRetryFirst)
	}
}

// applied reports whether the shard has applied the current chunk.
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
