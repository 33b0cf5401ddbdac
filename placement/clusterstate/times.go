package clusterstate

import (
	"encoding/binary"
	"iter"
	"math"
	"slices"
	"sort"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// PointInTime is a revision timestamp. It states that Revision was the newest revision at the time
// UnixMillis, according to the sequencer's clock.
type PointInTime struct{ Revision, UnixMillis int64 }

// Times is an immutable list of revision timestamps, in revision order. The timestamps increase
// too, unless the sequencer's clock was set back or a member with a different clock became the
// sequencer.
type Times struct{ blocks []*kvdpb.RevisionTimes }

// All yields all revision timestamps, oldest first.
func (t Times) All() iter.Seq[PointInTime] {
	return func(yield func(PointInTime) bool) {
		for _, b := range t.blocks {
			for m := range pointsOf(b) {
				if !yield(m) {
					return
				}
			}
		}
	}
}

// pointsOf yields the revision timestamps that are encoded in a block. It stops at the first
// malformed varint.
func pointsOf(b *kvdpb.RevisionTimes) iter.Seq[PointInTime] {
	return func(yield func(PointInTime) bool) {
		m, rest := PointInTime{b.GetRevision(), b.GetUnixMillis()}, b.GetMore()
		for yield(m) {
			revisions, n := binary.Uvarint(rest)
			if n <= 0 {
				return
			}
			later, k := binary.Varint(rest[n:])
			if k <= 0 {
				return
			}
			m, rest = PointInTime{m.Revision + int64(revisions), m.UnixMillis + later}, rest[n+k:]
		}
	}
}

// Newest returns the timestamp of the highest revision. ok is false if there are no timestamps.
func (t Times) Newest() (newest PointInTime, ok bool) {
	if len(t.blocks) == 0 {
		return newest, false
	}
	for m := range pointsOf(t.blocks[len(t.blocks)-1]) {
		newest = m
	}
	return newest, true
}

// Of returns the timestamp that shows when a revision was created. Not every revision has its own
// timestamp, so Of returns the first timestamp at or after that revision. ok is false if the
// revision is outside the range that the timestamps cover.
func (t Times) Of(revision int64) (first PointInTime, ok bool) {
	i := sort.Search(len(t.blocks), func(i int) bool { return t.blocks[i].Revision > revision })
	if i == 0 {
		return first, false
	}
	for _, b := range t.blocks[i-1 : min(i+1, len(t.blocks))] {
		for m := range pointsOf(b) {
			if m.Revision >= revision {
				return m, true
			}
		}
	}
	return first, false
}

// lastCopied returns the last revision that came from a migration's source or from a backup, and
// the time at which the cluster began to serve it. The cluster does not know when the copied
// revisions were written, so any timestamps that it has for them are meaningless.
func (v *View) lastCopied() PointInTime {
	if v.standby != nil && v.standby.Follower == nil {
		return PointInTime{Revision: math.MaxInt64}
	}
	if v.origin.GetDated() {
		return PointInTime{}
	}
	return PointInTime{v.origin.GetRevision() + v.origin.GetBump(), v.origin.GetAtMs()}
}

// Copied reports whether a revision came from a migration's source or from a backup, so that the
// time of its write is unknown. With a follower, that applies only to the revisions of gaps.
func (v *View) Copied(revision int64) bool {
	return revision <= v.lastCopied().Revision || v.arrivedInGap(revision)
}

// PointsInTime yields the timestamps that show when revisions were current in this cluster, oldest
// first. After a migration or a restore, they begin at the cutover. Those of a standby with a
// follower outlast its cutover, but say nothing about a time within a gap (GapAt).
func (v *View) PointsInTime() iter.Seq[PointInTime] {
	return func(yield func(PointInTime) bool) {
		cutover, replaced := v.lastCopied(), false
		for m := range v.times.All() {
			if m.Revision <= cutover.Revision {
				if replaced || cutover.UnixMillis == 0 {
					continue
				}
				m, replaced = cutover, true
			}
			if !yield(m) {
				return
			}
		}
	}
}

// At finds the revision that was the newest at the time at, and returns its timestamp. If a clock
// was wrong or set back, so that the time could mean several revisions, At returns several. It
// returns none if the time precedes all reliable timestamps. at and now are Unix milliseconds.
func (v *View) At(at, now int64) (found []PointInTime) {
	all := slices.Collect(v.PointsInTime())
	readings := make([]int64, len(all))
	for i, m := range all {
		readings[i] = m.UnixMillis
	}
	for _, in := range timeutil.IntervalsAt(readings, at, now) {
		var matches []PointInTime
		for i := max(in.From, 0); i < in.To; i++ {
			if readings[i] <= at && (i+1 == in.To || at < readings[i+1]) {
				matches = append(matches, all[i])
			}
		}
		switch {
		case len(matches) > 1 || in.To == in.From+1:
			found = append(found, matches...)
		case in.From >= 0: // an unreliable timestamp may belong on either side of the time
			found = append(found, all[in.From], all[in.To-1])
		}
	}
	return found
}

// with returns a copy of t with m appended, and the block that was created or modified.
func (t Times) with(m PointInTime) (Times, *kvdpb.RevisionTimes) {
	newest, ok := t.Newest()
	if ok && m.UnixMillis < newest.UnixMillis && newest.UnixMillis-m.UnixMillis < clockSmoothingMillis {
		m.UnixMillis = newest.UnixMillis
	}
	last := len(t.blocks) - 1
	if !ok || t.blocks[last].Count >= pointsInBlock {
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
