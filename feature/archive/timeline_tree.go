package archive

import (
	"cmp"
	"slices"
	"strings"
	"time"
)

// This file works out how the timelines of one continuous backup are related: which
// incarnation of the cluster wrote each, which timeline it branched from, and which timelines ran
// at the same time. It uses only file names, so members can do this for an encrypted backup too.
//
// A cluster that was forced after a disaster cannot be told from a copy that was forced for
// staging, so both continue the backup in a new timeline, a branch. Readers ask which timeline is
// meant until an operator records a preference. If the original of a copy keeps writing, that is a
// conflict: members then also report a problem, and prune only their own timeline.

// clockSkew is how far a timeline without markers may overlap its predecessor without a conflict.
const clockSkew = 2 * time.Second

// TimelineTree holds the timelines of one backup ID. Its methods take the catalogs that it was
// built from, and return catalogs in the order of their numbers.
type TimelineTree struct {
	timelines []*Catalog
	nodes     map[*Catalog]node
}

type node struct {
	parent         *Catalog
	beginMs, endMs int64
}

// NewTimelineTree relates the timelines of one backup ID.
func NewTimelineTree(lines []*Catalog) *TimelineTree {
	t := &TimelineTree{slices.Clone(lines), map[*Catalog]node{}}
	slices.SortFunc(t.timelines, func(a, b *Catalog) int { return cmp.Compare(a.Timeline.Number, b.Timeline.Number) })
	for i, c := range t.timelines {
		w := WriterOf(c)
		n := node{beginMs: w.AfterMs, endMs: c.Latest().UnixMilli()}
		if n.beginMs == 0 {
			began := c.Latest()
			if len(c.Bases) > 0 {
				began = c.Bases[0].Time
			}
			n.beginMs = began.Add(clockSkew).UnixMilli()
		}
		for _, earlier := range t.timelines[:i] {
			// If no parent is recorded, assume the timeline that was the last to end.
			end := t.nodes[earlier].endMs
			if earlier.Timeline.Number+1 == w.Parent || w.Parent == 0 && end <= n.beginMs && (n.parent == nil || end >= t.nodes[n.parent].endMs) {
				n.parent = earlier
			}
		}
		t.nodes[c] = n
	}
	return t
}

// TimelineEmpty reports whether a timeline has nothing but markers.
func TimelineEmpty(c *Catalog) bool { return len(c.Logs)+len(c.Bases) == 0 }

// TimelineEndMs returns the latest time in the timelines, in milliseconds since 1970, or 0.
func TimelineEndMs(lines []*Catalog) (end int64) {
	for _, c := range lines {
		end = max(end, c.Latest().UnixMilli())
	}
	return end
}

// TimelineNames lists the names of timelines for a message.
func TimelineNames(lines []*Catalog) string {
	var names []string
	for _, c := range lines {
		names = append(names, c.Timeline.String())
	}
	return strings.Join(names, ", ")
}

// IsLater reports whether a name is that of a timeline that may have predecessors.
func IsLater(name string) bool { return name != "" && !strings.HasSuffix(name, "-0000") }

// All returns every timeline.
func (t *TimelineTree) All() []*Catalog { return slices.Clone(t.timelines) }

// Concurrent reports whether the older of two timelines was still written after the newer began.
func (t *TimelineTree) Concurrent(a, b *Catalog) bool {
	if a.Timeline.Number > b.Timeline.Number {
		a, b = b, a
	}
	return a != b && !TimelineEmpty(b) && t.nodes[a].endMs > t.nodes[b].beginMs
}

// Resumed returns c's parent if c begins with exactly the parent's last revision, as after a clean
// restart of a single member with --force-new-cluster. Otherwise it returns nil.
func (t *TimelineTree) Resumed(c *Catalog) *Catalog {
	parent, inherited := t.nodes[c].parent, WriterOf(c).Inherited
	if parent == nil || len(c.Bases) == 0 || t.Concurrent(parent, c) || SameIncarnation(parent, c) ||
		parent.Last() != inherited || c.Bases[0].Revision != inherited {
		return nil
	}
	return parent
}

// Overlapping returns those of the given timelines that ran at the same time as another of them.
func (t *TimelineTree) Overlapping(lines []*Catalog) (found []*Catalog) {
	for _, a := range lines {
		if slices.ContainsFunc(lines, func(b *Catalog) bool { return t.Concurrent(a, b) }) {
			found = append(found, a)
		}
	}
	return found
}

// Lineage returns the timelines that c descends from, followed by c.
func (t *TimelineTree) Lineage(c *Catalog) (all []*Catalog) {
	for ; c != nil; c = t.nodes[c].parent {
		all = append(all, c)
	}
	slices.Reverse(all)
	return all
}

// Succession returns c, followed by the descendants that each began after their parent had ended.
// The timelines that a preference has ruled out do not count, even if c was idle while they ran.
func (t *TimelineTree) Succession(c *Catalog) []*Catalog {
	all := []*Catalog{c}
	chosen, p := t.lastPreference()
	for _, next := range t.timelines {
		parent := t.nodes[next].parent
		if ruledOut := parent == chosen && next.Timeline.Number <= p.newest; !ruledOut && slices.Contains(all, parent) && !t.Concurrent(parent, next) {
			all = append(all, next)
		}
	}
	return all
}

// Preferred returns the timeline that the operator has chosen, or nil. A choice lapses as soon as a
// cluster other than the chosen one and its successors writes to the backup.
func (t *TimelineTree) Preferred() *Catalog {
	c, p := t.lastPreference()
	if c == nil || t.othersEndMs(t.Succession(c)...) > p.untilMs || len(t.Overlapping(t.Succession(c))) > 0 {
		return nil
	}
	return c
}

func (t *TimelineTree) lastPreference() (chosen *Catalog, last preference) {
	for _, c := range t.timelines {
		for _, name := range c.Markers {
			if p, ok := parsePreference(name); ok && p.serial > last.serial {
				chosen, last = c, p
			}
		}
	}
	return chosen, last
}

func (t *TimelineTree) othersEndMs(own ...*Catalog) int64 {
	return TimelineEndMs(slices.DeleteFunc(t.All(), func(other *Catalog) bool { return slices.Contains(own, other) }))
}

// Preference returns the path of the marker that makes c the preferred timeline.
func (t *TimelineTree) Preference(c *Catalog) string {
	_, last := t.lastPreference()
	return c.Timeline.Prefix() + preference{last.serial + 1, t.timelines[len(t.timelines)-1].Timeline.Number, t.othersEndMs(c)}.name()
}

// Conflict returns the timelines that ran at the same time, unless one timeline is preferred.
func (t *TimelineTree) Conflict() []*Catalog {
	if t.Preferred() != nil {
		return nil
	}
	return t.Overlapping(t.timelines)
}

// Unconfirmed returns the timelines around the branches that the operator has yet to confirm: the
// last timeline before the first such branch, and all later ones.
func (t *TimelineTree) Unconfirmed() []*Catalog {
	lines := t.All()
	if c := t.Preferred(); c != nil {
		lines = t.Succession(c)
	}
	lines = slices.DeleteFunc(lines, TimelineEmpty)
	for i := 1; i < len(lines); i++ {
		if Branches(lines[i-1], lines[i]) {
			return lines[i-1:]
		}
	}
	return nil
}

// Branches reports whether a copy of the cluster that wrote one timeline may have written the
// next one: the incarnation has changed, or the cluster lacks revisions that it had stored. For a
// tenant, the incarnation of its host cluster counts.
func Branches(earlier, next *Catalog) bool {
	a, b := WriterOf(earlier), WriterOf(next)
	if b.Parent == earlier.Timeline.Number+1 && b.Inherited != 0 && b.Inherited < earlier.Last() {
		return true
	}
	if a.Host != 0 || b.Host != 0 {
		a.Incarnation, b.Incarnation = a.Host, b.Host
	}
	return a.Incarnation != 0 && b.Incarnation != 0 && a.Incarnation != b.Incarnation
}

// Default returns the timelines to read if the operator names none: the preferred timeline with its
// ancestors and successors, or else all timelines.
func (t *TimelineTree) Default() []*Catalog {
	if c := t.Preferred(); c != nil {
		return append(t.Lineage(c), t.Succession(c)[1:]...)
	}
	return t.All()
}

// ForeignHost returns a function that reports whether a tenant's timeline was written under an
// incarnation of the host cluster that wrote a timeline of t, but none of those in own.
func (t *TimelineTree) ForeignHost(own []*Catalog) func(tenant *Catalog) bool {
	foreign := map[uint64]bool{}
	for _, c := range t.timelines {
		foreign[WriterOf(c).Incarnation] = true
	}
	for _, c := range own {
		delete(foreign, WriterOf(c).Incarnation)
	}
	delete(foreign, 0)
	return func(tenant *Catalog) bool { return foreign[WriterOf(tenant).Host] }
}

// Twins are timelines that ran at the same time, and that incarnation IDs do not tell apart: the
// copy ran without --force-new-cluster, or below level 7. Either twin may be the copy's, and the
// timelines of tenants do not show which twin they belong to.

// SameIncarnation reports whether two timelines are known to have the same incarnation ID.
func SameIncarnation(a, b *Catalog) bool {
	id := WriterOf(a).Incarnation
	return id != 0 && id == WriterOf(b).Incarnation
}

// Twins returns the twins of c.
func (t *TimelineTree) Twins(c *Catalog) (found []*Catalog) {
	for _, other := range t.timelines {
		if t.Concurrent(c, other) && (SameIncarnation(c, other) || min(WriterOf(c).Incarnation, WriterOf(other).Incarnation) == 0) {
			found = append(found, other)
		}
	}
	return found
}

// TwinsRan reports whether two twins were both running within margin of the given time.
func (t *TimelineTree) TwinsRan(at time.Time, margin time.Duration) bool {
	for _, c := range t.timelines {
		for _, twin := range t.Twins(c) {
			newer, older := t.nodes[c], t.nodes[twin]
			if c.Timeline.Number > twin.Timeline.Number && at.Add(margin).UnixMilli() >= newer.beginMs &&
				at.Add(-margin).UnixMilli() <= min(newer.endMs, older.endMs) {
				return true
			}
		}
	}
	return false
}

// AfterBranch reports whether the time or revision p in the older of two concurrent timelines may
// have been written after the two clusters diverged.
func (t *TimelineTree) AfterBranch(older, newer *Catalog, p Point) bool {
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
