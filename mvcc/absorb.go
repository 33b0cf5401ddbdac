package mvcc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Absorbing a neighbor's history during a merge
//
// A shard that takes over a neighbor's keys receives their history in the form that Versions
// produces: every version from some revision on, plus the version of each key that was current at
// that revision. Many batches stage the history (write it without exposing it) while the store
// keeps serving. One small batch then absorbs the history, which makes it part of the store.
// Absorbing moves no data: staged rows are written to their final place, which is outside the span
// that callers read. Until it is absorbed, the staged history can be discarded, and staged again.
//
//   - Staged revisions interleave with the store's own. Staging therefore ignores the revision
//     order that Put enforces, and inserts entries into the middle of the revision index.
//   - Garbage collection pauses while history is staged. With partial history it cannot know which
//     versions a tombstone supersedes, and the end of a pass would delete index entries whose keys
//     it has not visited. Batches that begin, discard or absorb staged history hold the collection
//     lock.
//   - Garbage collection may already have passed some of the absorbed revisions. It restarts at the
//     first staged revision, which is safe because collection is idempotent.
//   - The store may have held the span earlier and removed it. Staging cancels the pending cleanup
//     of that span's revision index entries, because the neighbor has inherited the same history. A
//     leftover entry at or above the neighbor's compaction revision is valid again, and garbage
//     collection removes the older ones. The same applies to a span that is staged a second time.
//   - The key counters treat the span as empty while it is staged, and no counted key range crosses
//     its bounds. The first count after absorbing scans the span.

// staged describes the history that a store has received from a neighboring shard for a merge, but
// has not absorbed yet: the versions of span from revision begin on. newest is the largest revision
// staged so far.
type staged struct {
	span          keyspace.Span
	begin, newest int64
}

// stageStep is a step in copying a neighboring shard's key versions into this store for a merge. A
// batch can begin the copy, continue it, discard it, or make it part of the store (absorb it).
type stageStep uint8

const (
	stageBegins stageStep = iota + 1
	stageContinues
	stageDropped
	stageAbsorbed
)

// staging describes what one batch does for a shard merge. The embedded struct identifies the
// versions that are being copied from the neighboring shard. step says whether the batch begins,
// continues, discards or completes the copy.
type staging struct {
	staged
	step stageStep
}

// Stage prepares a merge: it starts to stage (write, but not yet expose) another store's history of
// span, from revision begin on. This store must have no keys in span. Rows from an earlier attempt
// are discarded. The caller adds the history with StageVersion, in this batch and later ones, and
// must not call Put or DropSpan in those batches.
func (b *Batch) Stage(span keyspace.Span, begin int64) {
	if b.err != nil {
		return
	}
	before := b.g.staged.Load()
	switch {
	case span.Empty() || !keyspace.All().ContainsSpan(span):
		b.err = fmt.Errorf("mvcc: stage %v", span)
	case begin < 0:
		b.err = fmt.Errorf("mvcc: stage history from revision %d", begin)
	case before != nil && !before.span.Equal(span):
		b.err = fmt.Errorf("mvcc: stage %v while %v is staged", span, before.span)
	default:
		b.err = b.checkFirstChange("Stage")
	}
	if b.err != nil {
		return
	}
	if before != nil {
		if b.err = b.deleteRows(span); b.err != nil {
			return
		}
	}
	b.staging = &staging{staged: staged{span: span.Clone(), begin: begin}, step: stageBegins}
	if before != nil {
		// An earlier attempt to copy the neighbor's versions has left entries in the revision
		// index. Keep that attempt's revision range, so that those entries are eventually removed.
		b.staging.begin, b.staging.newest = min(begin, before.begin), before.newest
	}
	// Increment meta.drops, as DropSpan does, because rows change without a new revision. Key
	// counts that were computed from earlier snapshots then become invalid.
	b.meta.drops++
}

// StageVersion copies one version of a neighboring shard's key into this store, for a merge that
// [Batch.Stage] has begun. The version's bytes are copied. Set the argument newest if v is the
// key's latest version so far. detach is the lease that the key leaves with this version, or 0.
//
// A version may be passed a second time. All newer versions of its key must then be passed again
// after it. If one revision changes a key several times, pass the final change after the others.
func (b *Batch) StageVersion(v *Version, newest bool, detach int64) {
	if b.err != nil {
		return
	}
	if b.staging == nil {
		if b.err = b.continueStaging(stageContinues, "StageVersion"); b.err != nil {
			return
		}
	}
	if b.err = b.checkStaged(v); b.err != nil {
		return
	}
	b.staging.newest = max(b.staging.newest, v.Revision)
	e := Effect{Key: v.Key, Value: v.Value, Create: v.Create, Version: v.Version, Lease: v.Lease, Tombstone: v.Tombstone, Detach: detach, Ended: v.Ended}
	b.buf = appendVersionHeader(b.buf[:0], v.Revision, v.Sub, &e, v.Writer)
	value := v.Value
	if v.Tombstone {
		value = nil
	}
	op := b.b.SetDeferred(len(v.Key)+1+suffixLen, len(b.buf)+len(value))
	appendVersionKey(op.Key[:0], v.Key, v.Revision)
	copy(op.Value[copy(op.Value, b.buf):], value)
	if b.err = op.Finish(); b.err != nil {
		return
	}
	b.puts++
	b.bytes += uint64(len(v.Key) + len(v.Value))
	if v.Revision >= b.staging.begin {
		if b.err = b.writeIndexEntry(v.Revision, v.Sub, v.Key, v.Tombstone); b.err != nil {
			return
		}
	}
	if newest {
		b.err = errors.Join(b.index(&e), b.updateHeader(v.Revision, v.Sub, &e))
	}
}

func (b *Batch) checkStaged(v *Version) error {
	switch s := b.staging; {
	case s.step != stageBegins && s.step != stageContinues:
		return errors.New("mvcc: StageVersion after the end of staging in one batch")
	case !s.span.Contains(v.Key):
		return fmt.Errorf("mvcc: staged key %s outside of %v", keyspace.Format(v.Key), s.span)
	case v.Revision < 1 || v.Sub < 0:
		return fmt.Errorf("mvcc: staged key %s at revision %d/%d", keyspace.Format(v.Key), v.Revision, v.Sub)
	case v.Tombstone:
		return checkEnded(v.Revision, v.Sub, &Effect{Key: v.Key, Ended: v.Ended})
	case v.Create < 1 || v.Create > v.Revision || v.Version < 1:
		return fmt.Errorf("mvcc: staged key %s of revision %d created at %d with version %d",
			keyspace.Format(v.Key), v.Revision, v.Create, v.Version)
	}
	return nil
}

// Unstage cancels a shard merge. It discards the key versions that have been copied into this store
// since [Batch.Stage], if there are any.
func (b *Batch) Unstage() {
	if b.err != nil || b.g.staged.Load() == nil && b.staging == nil {
		return
	}
	if b.err = b.continueStaging(stageDropped, "Unstage"); b.err != nil {
		return
	}
	b.err = b.deleteRows(b.staging.span)
	b.meta.drops++
}

// Absorb completes a shard merge. The key versions of span that were copied in since [Batch.Stage]
// become part of the store. compact is the compaction revision of those versions, and must not be
// below the revision passed to Stage. last is the largest revision that the source store has
// applied.
func (b *Batch) Absorb(span keyspace.Span, compact, last int64) {
	if b.err != nil {
		return
	}
	if b.err = b.continueStaging(stageAbsorbed, "Absorb"); b.err != nil {
		return
	}
	switch s := b.staging; {
	case !s.span.Equal(span):
		b.err = fmt.Errorf("mvcc: absorb %v where %v is staged", span, s.span)
		return
	case compact < s.begin || last < s.newest:
		b.err = fmt.Errorf("mvcc: absorb history from revision %d to %d, of which that from %d to %d is staged", compact, last, s.begin, s.newest)
		return
	}
	b.meta.compact = max(b.meta.compact, compact)
	b.meta.last = max(b.meta.last, last)
	b.meta.drops++
}

// continueStaging sets which step of an ongoing shard merge this batch performs. It fails unless an
// earlier batch has begun the merge with [Batch.Stage]. The argument named what is the caller's
// name, for error messages.
func (b *Batch) continueStaging(step stageStep, what string) error {
	if err := b.checkFirstChange(what); err != nil {
		return err
	}
	before := b.g.staged.Load()
	if before == nil {
		return fmt.Errorf("mvcc: %s where nothing is staged", what)
	}
	b.staging = &staging{staged: *before, step: step}
	return nil
}

// checkFirstChange returns an error if the batch has already changed keys, or has already run a
// step of a shard merge.
func (b *Batch) checkFirstChange(what string) error {
	if b.staging != nil || len(b.changes) > 0 || len(b.drops) > 0 || b.meta.last != b.g.published.Load().last {
		return fmt.Errorf("mvcc: %s is not the first change of its batch", what)
	}
	return nil
}

// deleteRows removes a span's versions, header records and lease index entries.
func (b *Batch) deleteRows(span keyspace.Span) error {
	if err := b.b.DeleteRange(appendPrefix(nil, span.Start), appendPrefix(nil, span.End), nil); err != nil {
		return err
	}
	return errors.Join(b.dropHeaders(span), b.dropLeased(span))
}

// stage writes the progress of a shard merge into the batch b, just before b is committed.
//
// If b begins, discards or completes the merge, the caller must hold the lock
// generation.collecting. In that case stage returns the new list of pending revision index
// cleanups.
func (s *staging) stage(b *Batch) (sweeps []sweep, err error) {
	g := b.g
	switch s.step {
	case stageBegins:
		sweeps = withoutSpan(g.sweeps.list(), s.span)
	case stageDropped:
		sweeps = append(g.sweeps.list(), sweep{span: s.span, upto: max(b.meta.last, s.newest), drop: b.meta.drops})
	case stageAbsorbed:
		sweeps = g.sweeps.list()
		collected := min(g.collected.Load(), s.begin)
		if err := b.b.Set(collectedKey, appendCollected(nil, collected, g.touched.Load()), nil); err != nil {
			return nil, diskError("write collected revision", err)
		}
	}
	if s.step == stageBegins || s.step == stageDropped {
		if err := b.b.Set(sweepKey, appendSweeps(nil, sweeps), nil); err != nil {
			return nil, diskError("write sweeps", err)
		}
	}
	if s.step == stageBegins || s.step == stageContinues {
		err = b.b.Set(stagedKey, appendStaged(nil, &s.staged), nil)
	} else {
		err = b.b.Delete(stagedKey, nil)
	}
	return sweeps, diskError("write what is staged", err)
}

// publish updates the store's in-memory state, such as its key counters, for a batch that takes
// part in a shard merge. It is called just before the batch is committed, like the batch's other
// in-memory updates.
func (s *staging) publish(b *Batch, sweeps []sweep) {
	g := b.g
	switch s.step {
	case stageBegins:
		g.counters.stage(s.span, b.meta.last, b.meta.drops)
		g.sweeps.set(sweeps)
		g.unswept.Add(1)
	case stageDropped:
		g.counters.unstage()
		g.counters.drop(s.span, b.meta.last, b.meta.drops)
		g.sweeps.set(sweeps)
	case stageAbsorbed:
		g.counters.unstage()
		g.counters.absorb(s.span, b.meta.last, b.meta.drops)
		g.collected.Store(min(g.collected.Load(), s.begin))
		g.gcGroup = gcGroup{}
	}
	if s.step == stageBegins || s.step == stageContinues {
		now := s.staged
		g.staged.Store(&now)
	} else {
		g.staged.Store(nil)
	}
}

const stagedFormat = 1

// appendStaged encodes the record that is stored under stagedKey.
func appendStaged(dst []byte, s *staged) []byte {
	dst = append(dst, stagedFormat)
	dst = binary.AppendUvarint(dst, uint64(s.begin))
	dst = binary.AppendUvarint(dst, uint64(s.newest))
	return appendSpan(dst, s.span)
}

// decodeStaged is the inverse of appendStaged. It returns nil if b is empty.
func decodeStaged(b []byte) (s *staged, ok bool) {
	if len(b) == 0 {
		return nil, true
	}
	if b[0] != stagedFormat {
		return nil, false
	}
	s, ok = &staged{}, true
	s.begin, b, ok = uvarint(b[1:], ok)
	s.newest, b, ok = uvarint(b, ok)
	s.span, b, ok = takeSpan(b, ok)
	return s, ok && len(b) == 0
}

// appendSpan encodes a span.
func appendSpan(dst []byte, span keyspace.Span) []byte {
	for _, key := range [][]byte{span.Start, span.End} {
		dst = binary.AppendUvarint(dst, uint64(len(key)))
		dst = append(dst, key...)
	}
	return dst
}

// takeSpan decodes a non-empty span from the start of b.
func takeSpan(b []byte, ok bool) (span keyspace.Span, rest []byte, _ bool) {
	for _, key := range []*[]byte{&span.Start, &span.End} {
		var n int64
		n, b, ok = uvarint(b, ok)
		if !ok || n > math.MaxInt32 || int(n) > len(b) {
			return span, nil, false
		}
		*key = append([]byte(nil), b[:n]...)
		b = b[n:]
	}
	return span, b, keyspace.All().ContainsSpan(span) && !span.Empty()
}

// withoutSpan returns the sweeps (pending cleanups of the revision index) in list, with span
// removed from their key ranges.
func withoutSpan(list []sweep, span keyspace.Span) []sweep {
	var rest []sweep
	for _, w := range list {
		if !w.span.Overlaps(span) {
			rest = append(rest, w)
			continue
		}
		for _, part := range []keyspace.Span{
			{Start: w.span.Start, End: span.Start},
			{Start: span.End, End: w.span.End},
		} {
			if !part.Empty() {
				rest = append(rest, sweep{span: part, upto: w.upto, drop: w.drop})
			}
		}
	}
	return rest
}
