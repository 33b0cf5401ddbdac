package timelines

import (
	"time"

	"github.com/kvd-io/kvd/backup/archive"
)

// Twins are timelines that ran at the same time, and that incarnation IDs do not tell apart: the
// copy ran without --force-new-cluster, or below level 7. Either twin may be the copy's, and the
// timelines of tenants do not show which twin they belong to.

// SameIncarnation reports whether two timelines are known to have the same incarnation ID.
func SameIncarnation(a, b *archive.Catalog) bool {
	id := WriterOf(a).Incarnation
	return id != 0 && id == WriterOf(b).Incarnation
}

// Twins returns the twins of c.
func (t *Tree) Twins(c *archive.Catalog) (found []*archive.Catalog) {
	for _, other := range t.lines {
		if t.Concurrent(c, other) && (SameIncarnation(c, other) || min(WriterOf(c).Incarnation, WriterOf(other).Incarnation) == 0) {
			found = append(found, other)
		}
	}
	return found
}

// TwinsRan reports whether two twins were both running within margin of the given time.
func (t *Tree) TwinsRan(at time.Time, margin time.Duration) bool {
	for _, c := range t.lines {
		for _, twin := range t.Twins(c) {
			newer, older := t.nodes[c], t.nodes[twin]
			if c.Line.Number > twin.Line.Number && at.Add(margin).UnixMilli() >= newer.beginMs &&
				at.Add(-margin).UnixMilli() <= min(newer.endMs, older.endMs) {
				return true
			}
		}
	}
	return false
}

// AfterBranch reports whether the time or revision p in the older of two concurrent timelines may
// have been written after the two clusters diverged.
func (t *Tree) AfterBranch(older, newer *archive.Catalog, p archive.Point) bool {
	branchMs := t.nodes[newer].beginMs
	if SameIncarnation(older, newer) { // a copy may have taken over before the original noticed
		branchMs = min(branchMs, WriterOf(older).StartedMs)
	}
	if !p.Time.IsZero() {
		return p.Time.UnixMilli() > branchMs
	}
	for _, l := range older.Logs {
		if l.To >= p.Revision && l.Time.UnixMilli() <= branchMs {
			return false
		}
	}
	return true
}
