package clusterstate

import (
	"encoding/binary"
	"iter"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Moment is a revision timestamp. It states that Revision was the newest revision at the time
// UnixMillis, according to the sequencer's clock.
type Moment struct{ Revision, UnixMillis int64 }

// Times is an immutable list of revision timestamps, in revision order. The timestamps increase
// too, unless the sequencer's clock was set back or a member with a different clock became the
// sequencer.
type Times struct{ blocks []*kvdpb.RevisionTimes }

// All yields all revision timestamps, oldest first.
func (t Times) All() iter.Seq[Moment] {
	return func(yield func(Moment) bool) {
		for _, b := range t.blocks {
			for m := range momentsOf(b) {
				if !yield(m) {
					return
				}
			}
		}
	}
}

// momentsOf yields the revision timestamps that are encoded in a block. It stops at the first
// malformed varint.
func momentsOf(b *kvdpb.RevisionTimes) iter.Seq[Moment] {
	return func(yield func(Moment) bool) {
		m, rest := Moment{b.GetRevision(), b.GetUnixMillis()}, b.GetMore()
		for yield(m) {
			revisions, n := binary.Uvarint(rest)
			if n <= 0 {
				return
			}
			later, k := binary.Varint(rest[n:])
			if k <= 0 {
				return
			}
			m, rest = Moment{m.Revision + int64(revisions), m.UnixMillis + later}, rest[n+k:]
		}
	}
}

// Newest returns the timestamp of the highest revision. ok is false if there are no timestamps.
func (t Times) Newest() (newest Moment, ok bool) {
	if len(t.blocks) == 0 {
		return newest, false
	}
	for m := range momentsOf(t.blocks[len(t.blocks)-1]) {
		newest = m
	}
	return newest, true
}

// Of returns the timestamp that shows when a revision was created. Not every revision has its own
// timestamp, so Of returns the first timestamp at or after that revision. ok is false if the
// revision is outside the range that the timestamps cover.
func (t Times) Of(revision int64) (first Moment, ok bool) {
	i := sort.Search(len(t.blocks), func(i int) bool { return t.blocks[i].Revision > revision })
	if i == 0 {
		return first, false
	}
	for _, b := range t.blocks[i-1 : min(i+1, len(t.blocks))] {
		for m := range momentsOf(b) {
			if m.Revision >= revision {
				return m, true
			}
		}
	}
	return first, false
}

// At finds the revision that was the newest at the given time, and returns its timestamp. It may
// return several timestamps if the clock was set back, so that the same time occurred more than
// once. It returns none if the time precedes the first timestamp.
func (t Times) At(unixMillis int64) (at []Moment) {
	var before Moment
	for m := range t.All() {
		if before.Revision > 0 && before.UnixMillis <= unixMillis && unixMillis < m.UnixMillis {
			at = append(at, before)
		}
		before = m
	}
	if before.Revision > 0 && before.UnixMillis <= unixMillis {
		at = append(at, before)
	}
	return at
}

// with returns a copy of t with m appended, and the block that was created or modified.
func (t Times) with(m Moment) (Times, *kvdpb.RevisionTimes) {
	newest, ok := t.Newest()
	if ok && m.UnixMillis < newest.UnixMillis && newest.UnixMillis-m.UnixMillis < clockSmoothingMillis {
		m.UnixMillis = newest.UnixMillis
	}
	last := len(t.blocks) - 1
	if !ok || t.blocks[last].Count >= momentsInBlock {
		b := &kvdpb.RevisionTimes{Revision: m.Revision, UnixMillis: m.UnixMillis}
		return Times{append(slices.Clip(t.blocks), b)}, b
	}
	old := t.blocks[last]
	more := binary.AppendUvarint(slices.Clip(old.More), uint64(m.Revision-newest.Revision))
	b := &kvdpb.RevisionTimes{Revision: old.Revision, UnixMillis: old.UnixMillis,
		Count: old.Count + 1, More: binary.AppendVarint(more, m.UnixMillis-newest.UnixMillis)}
	next := slices.Clone(t.blocks)
	next[last] = b
	return Times{next}, b
}

// from drops the blocks of timestamps that only cover revisions below floor. If more than
// maxTimeBlocks blocks remain, it also drops the oldest of them. It returns the remaining
// timestamps and the dropped blocks.
func (t Times) from(floor int64) (rest Times, gone []*kvdpb.RevisionTimes) {
	n := 0
	for n+1 < len(t.blocks) && (t.blocks[n+1].Revision <= floor || len(t.blocks)-n > maxTimeBlocks) {
		n++
	}
	return Times{t.blocks[n:]}, t.blocks[:n]
}
