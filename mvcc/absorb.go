package mvcc

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Absorbing history into a store that goes on
//
// A shard that takes over a neighbour's keys gets their history as Versions
// delivers it: all that there is from some revision on, and of each key the one
// version before that which was valid then. It is staged, in many batches, while
// the store goes on, and then absorbed by one that is small: the rows lie where
// they belong from the beginning, outside of the keys that anybody asks the store
// for. Until then it can be thrown away, to be staged again or not.
//
//   - Revisions of what is staged lie before, between and behind the store's own.
//     So the order that Put insists on does not hold, and the revision index gets
//     entries in its middle.
//   - Nothing is collected while something is staged: of a history that is there in
//     part it cannot be told what a deletion supersedes, and the end of a pass throws
//     away index entries of which it has never seen the keys. Staging begins, is
//     dropped and is absorbed with collection held off.
//   - Collection may be past some of what is absorbed. It begins again where the
//     staged history begins: to do a part again does no harm.
//   - The span may have been the store's own once, and was dropped. What the drop
//     left in the revision index is no longer to be swept away: whoever got the keys
//     then got their history, and it has come down to the neighbour. So an entry at or
//     above the neighbour's compaction revision is the neighbour's too, and one below is
//     removed with all the others below the compaction revision. The same goes for what
//     was staged before and is staged again.
//   - Counters take the span for empty while it is staged, and nobody counts beyond
//     its start meanwhile (the fence of counters). How many live keys it has once it is
//     absorbed is found out by whoever counts them first.

// staged is what a store has staged: the history of span from revision begin on, newest being the
// largest revision.
type staged struct {
	span          keyspace.Span
	begin, newest int64
}

// stageStep is what a batch does to what is staged.
type stageStep uint8

const (
	stageBegins stageStep = iota + 1
	stageGoesOn
	stageDropped
	stageAbsorbed
)

// staging is what a batch stages, drops or absorbs.
type staging struct {
	staged
	step stageStep
}

// Stage begins to take in the history of a span that the store has no key of, as
// it was kept elsewhere from revision begin on. What was staged of it before is thrown
// away. The caller adds all of it with StageVersion, in this batch and later ones, and
// calls neither Put nor DropSpan in the same batches.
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
		b.err = b.firstChange("Stage")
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
		// What the revision index says of it stays, and is collected in the end.
		b.staging.begin, b.staging.newest = min(begin, before.begin), before.newest
	}
	// The counters of before say nothing about the data of after it.
	b.meta.drops++
}

// StageVersion adds a version to what is staged. newest says that its key has no later one so far,
// and detach names the lease that it takes the key from, zero for none. A version may come again,
// as long as all newer ones of its key do so after it: where a revision has several of a key, the
// last one comes last. The bytes are copied.
func (b *Batch) StageVersion(v *Version, newest bool, detach int64) {
	if b.err != nil {
		return
	}
	if b.staging == nil {
		if b.err = b.goOn(stageGoesOn, "StageVersion"); b.err != nil {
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
	case s.step != stageBegins && s.step != stageGoesOn:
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

// Unstage throws away what is staged. It does nothing where nothing is.
func (b *Batch) Unstage() {
	if b.err != nil || b.g.staged.Load() == nil && b.staging == nil {
		return
	}
	if b.err = b.goOn(stageDropped, "Unstage"); b.err != nil {
		return
	}
	b.err = b.deleteRows(b.staging.span)
	b.meta.drops++
}

// Absorb makes what is staged of a span part of the store. compact is the compaction
// revision of that history, no smaller than what it begins at, and last the largest
// revision that was applied where it comes from.
func (b *Batch) Absorb(span keyspace.Span, compact, last int64) {
	if b.err != nil {
		return
	}
	if b.err = b.goOn(stageAbsorbed, "Absorb"); b.err != nil {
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

// goOn begins a step on what is staged already.
func (b *Batch) goOn(step stageStep, what string) error {
	if err := b.firstChange(what); err != nil {
		return err
	}
	before := b.g.staged.Load()
	if before == nil {
		return fmt.Errorf("mvcc: %s where nothing is staged", what)
	}
	b.staging = &staging{staged: *before, step: step}
	return nil
}

// firstChange tells whether the batch has changed no key yet.
func (b *Batch) firstChange(what string) error {
	if b.staging != nil || len(b.changes) > 0 || len(b.drops) > 0 || b.meta.last != b.g.published.Load().last {
		return fmt.Errorf("mvcc: %s is not the first change of its batch", what)
	}
	return nil
}

// deleteRows removes the rows of a span, and what the lease index says of its keys.
func (b *Batch) deleteRows(span keyspace.Span) error {
	if err := b.b.DeleteRange(appendPrefix(nil, span.Start), appendPrefix(nil, span.End), nil); err != nil {
		return err
	}
	return errors.Join(b.dropHeaders(span), b.dropLeased(span))
}

// stage completes a batch that stages. Where it does more than to go on, collection is held off,
// and sweeps are those that are left.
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
	if s.step == stageBegins || s.step == stageGoesOn {
		err = b.b.Set(stagedKey, appendStaged(nil, &s.staged), nil)
	} else {
		err = b.b.Delete(stagedKey, nil)
	}
	return sweeps, diskError("write what is staged", err)
}

// publish shows in memory what is about to be committed. Like drops and changes it
// runs ahead of the data.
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
		g.harvest = harvest{}
	}
	if s.step == stageBegins || s.step == stageGoesOn {
		now := s.staged
		g.staged.Store(&now)
	} else {
		g.staged.Store(nil)
	}
}

const stagedFormat = 1

// appendStaged encodes what is staged.
func appendStaged(dst []byte, s *staged) []byte {
	dst = append(dst, stagedFormat)
	dst = binary.AppendUvarint(dst, uint64(s.begin))
	dst = binary.AppendUvarint(dst, uint64(s.newest))
	return appendSpan(dst, s.span)
}

// decodeStaged parses what is staged; nil where b is empty.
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

// takeSpan takes a span that is not empty off the front of b.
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

// withoutSpan takes a span out of sweeps.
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
