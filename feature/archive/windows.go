package archive

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"time"
)

// This file decides what can be restored and which files a restore reads, using only the names of
// the stored files. Status, alerts, verification, restore, retention and the backup writer all use
// it.

// Window is a period in which every point in time can be restored.
type Window struct{ From, To PointInTime }

// Windows returns the restorable time ranges, oldest first. Each range starts at a base snapshot,
// and ends where the log ends or has a gap.
func (c *Catalog) Windows() (windows []Window) {
	for _, b := range c.Bases {
		if n := len(windows); n > 0 && b.Revision <= windows[n-1].To.Revision {
			windows[n-1].To.Time = later(windows[n-1].To.Time, b.Time)
			continue
		}
		w := Window{From: PointInTime{b.Revision, b.Time}, To: PointInTime{c.Reach(b.Revision + 1), b.Time}}
		for _, l := range c.Logs {
			if l.To >= w.From.Revision && l.To <= w.To.Revision {
				w.To.Time = later(w.To.Time, l.Time)
			}
		}
		windows = append(windows, w)
	}
	return windows
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// Gaps returns the holes in the backup's log, as ranges of revisions that cannot be restored,
// oldest first. A gap extends to the next base snapshot, or else to the last stored revision.
// Revisions after the end of the log are not a gap, even if a newer snapshot exists.
func (c *Catalog) Gaps() (gaps []GapError) {
	logged := int64(0)
	for _, l := range c.Logs {
		logged = max(logged, l.To)
	}
	windows := c.Windows()
	for i, w := range windows {
		if logged <= w.To.Revision {
			break
		}
		gap := GapError{w.To.Revision + 1, logged}
		if i+1 < len(windows) {
			if c.startedTogether(w, windows[i+1]) {
				continue
			}
			gap.To = windows[i+1].From.Revision
		}
		gaps = append(gaps, gap)
	}
	return gaps
}

// startRace is the period within which two members can both start a new backup without seeing each
// other's files.
const startRace = 5 * time.Second

// startedTogether reports whether two consecutive restorable ranges were written by members that
// started the backup at the same time. In that case the first member stopped in favor of the
// second, so the revisions between the ranges are not reported as a gap.
func (c *Catalog) startedTogether(earlier, later Window) bool {
	baseOf := func(w Window) Base {
		return c.Bases[slices.IndexFunc(c.Bases, func(b Base) bool { return b.Revision == w.From.Revision })]
	}
	return baseOf(later).Run != baseOf(earlier).Run && baseOf(later).Time.Sub(c.Bases[0].Time).Abs() < startRace
}

// Without returns a copy of the catalog without the files for whose names drop returns true.
func (c *Catalog) Without(drop func(name string) bool) *Catalog {
	return &Catalog{
		Timeline: c.Timeline,
		Markers:  c.Markers,
		Logs:     slices.DeleteFunc(slices.Clone(c.Logs), func(l Log) bool { return drop(l.Name()) }),
		Bases:    slices.DeleteFunc(slices.Clone(c.Bases), func(b Base) bool { return drop(b.Name()) }),
	}
}

// With returns a copy of the catalog that also contains the given log files and base snapshots.
func (c *Catalog) With(logs []Log, bases []Base) *Catalog {
	out := &Catalog{Timeline: c.Timeline, Logs: slices.Concat(c.Logs, logs), Bases: slices.Concat(c.Bases, bases), Markers: c.Markers}
	out.sort()
	out.Logs, out.Bases = slices.Compact(out.Logs), slices.Compact(out.Bases)
	return out
}

// plan lists the files that one restore reads: a base snapshot, and the log files to apply to it.
type plan struct {
	base Base
	logs []Log
	// late is set if the base snapshot was taken after the restore point. The restored users, roles
	// and leases are then newer than that point.
	late bool
}

var errNoBase = errors.New("the backup has no snapshot yet, so nothing can be restored")

// plan chooses the files that are needed to restore a revision. at is a time at which that revision
// was current. A zero at means the time when the revision was written.
func (c *Catalog) plan(revision int64, at time.Time) (plan, error) {
	if len(c.Bases) == 0 {
		return plan{}, errNoBase
	}
	var gap error
	for _, b := range slices.Backward(c.Bases) {
		if b.Revision > revision || b.Revision == revision && (at.IsZero() || b.Time.After(at)) {
			continue
		}
		if _, gap = c.Chain(b.Revision+1, revision); gap == nil {
			return plan{base: b, logs: c.logsFor(b, revision, at)}, nil
		}
		break // an older base snapshot would need the same missing log files
	}
	if i := slices.IndexFunc(c.Bases, func(b Base) bool { return b.Revision >= revision }); i >= 0 && at.IsZero() {
		// Fall back to a base snapshot at or after the revision, because the snapshot's history may
		// still include that revision. The caller must open the snapshot to confirm this.
		return plan{base: c.Bases[i], late: true}, nil
	}
	if first := c.Bases[0]; gap == nil {
		gap = fmt.Errorf("the backup begins at %s, with revision %d", first.Time.In(at.Location()).Format(timeFormat), first.Revision)
	}
	return plan{}, gap
}

// logsFor returns the log files that hold the changes from the base snapshot b up to the given
// revision and time. That includes changes that have no revision, such as those to users and
// leases.
func (c *Catalog) logsFor(b Base, revision int64, at time.Time) (logs []Log) {
	reached := at.IsZero()
	for _, l := range c.inOrder() {
		if l.precedes(b) {
			continue
		}
		if l.From > revision+1 || l.From > revision && reached {
			break
		}
		logs = append(logs, l)
		reached = reached || l.To > revision || l.To == revision && !l.Time.Before(at)
	}
	return logs
}

// precedes reports whether the base snapshot b already contains all changes in log file l.
func (l Log) precedes(b Base) bool {
	return l.To < b.Revision || l.To == b.Revision && l.Time.Before(b.Time)
}

// inOrder returns the log files that no other file replaces, in the order in which their changes
// happened.
func (c *Catalog) inOrder() []Log {
	logs, _ := c.partition()
	slices.SortStableFunc(logs, func(a, b Log) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(a.To, b.To), a.Time.Compare(b.Time))
	})
	return logs
}
