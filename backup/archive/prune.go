package archive

import (
	"slices"
	"time"
)

// This file decides which backup files have expired. It reuses the restore planning in windows.go:
// a file expires when no restore to a point in the retention period would read it.

// Obsolete returns the names of the files that are not needed to restore the given time or any
// later time.
//
// It always keeps a minimum number of the newest daily base snapshots, with their log files. That
// number is the parameter "least" plus one. A clock that runs ahead therefore cannot make the whole
// backup expire.
func (c *Catalog) Obsolete(since time.Time, least int) []string {
	return c.ObsoleteAvoiding(func(string) bool { return false }, since, least)
}

// ObsoleteAvoiding is like Obsolete, but takes corrupt files into account. A restore cannot use
// them, so it may need older files, which are then kept.
func (c *Catalog) ObsoleteAvoiding(corrupt func(name string) bool, since time.Time, least int) (names []string) {
	usable := c.Without(corrupt)
	if len(usable.Bases) <= least {
		return nil
	}
	oldest := usable.Bases[min(slices.Index(usable.Bases, usable.firstNeeded(since)), len(usable.Bases)-least-1)]
	for _, b := range c.Bases[:slices.Index(c.Bases, oldest)] {
		names = append(names, b.Name())
	}
	for _, l := range c.Logs {
		if l.precedes(oldest) {
			names = append(names, l.Name())
		}
	}
	return names
}

// firstNeeded returns the oldest base snapshot that is needed to restore the given time or any
// later time. If the backup ends before that time, it returns the snapshot that is needed to
// restore the backup's newest state. The catalog must have a base snapshot.
func (c *Catalog) firstNeeded(since time.Time) Base {
	windows := c.Windows()
	i := slices.IndexFunc(windows, func(w Window) bool { return !w.To.Time.Before(since) })
	if i < 0 {
		i = len(windows) - 1
	}
	w := windows[i]
	// Find a lower bound for the cluster's revision at the given time: the revision of the last
	// base snapshot before that time.
	point := Moment{w.From.Revision, later(w.From.Time, since)}
	for _, b := range c.Bases {
		if b.Revision > w.To.Revision || b.Revision >= w.From.Revision && b.Time.After(since) {
			break
		}
		point.Revision = max(point.Revision, b.Revision)
	}
	p, err := c.plan(point.Revision, point.Time)
	if err != nil {
		return c.Bases[0]
	}
	return p.base
}

// Superseded reports whether c, a timeline that is no longer written, has expired. Both of these
// conditions must hold:
//   - c ended before the given time.
//   - The number of base snapshots that the current timeline has stored since c ended exceeds the
//     parameter "least". This keeps a clock that runs ahead from expiring c early.
func (c *Catalog) Superseded(current *Catalog, since time.Time, least int) bool {
	end, newer := c.Latest(), 0
	for _, b := range current.Bases {
		if b.Time.After(end) {
			newer++
		}
	}
	return end.Before(since) && newer > least
}

// Files lists the names of all files.
func (c *Catalog) Files() (names []string) {
	for _, b := range c.Bases {
		names = append(names, b.Name())
	}
	for _, l := range c.Logs {
		names = append(names, l.Name())
	}
	return names
}
