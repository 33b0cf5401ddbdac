package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/feature/archive/store"
)

// Catalog lists the files of one timeline.
type Catalog struct {
	Timeline Timeline
	// Logs are sorted by first revision. Among files with the same first revision, those that cover
	// more revisions come first.
	Logs []Log
	// Bases are the full snapshots, sorted by revision.
	Bases []Base
	// Markers are the names of the empty files that say which cluster writes the timeline.
	Markers []string
}

// GapError reports that the revisions From to To are missing from the backup.
type GapError struct{ From, To int64 }

func (e *GapError) Error() string {
	if e.From == e.To {
		return fmt.Sprintf("revision %d is missing in the backup", e.From)
	}
	return fmt.Sprintf("revisions %d to %d are missing in the backup", e.From, e.To)
}

// Timelines returns one catalog for each timeline in the store, sorted by cluster and timeline
// number. It ignores files that are not part of a backup.
func Timelines(ctx context.Context, s store.Store) ([]*Catalog, error) { return list(ctx, s, "") }

// TimelinesOf is like [Timelines], but returns only the timelines of one cluster.
func TimelinesOf(ctx context.Context, s store.Store, cluster uint64) ([]*Catalog, error) {
	return list(ctx, s, fmt.Sprintf("%016x-", cluster))
}

// TimelinesNamed is like [Timelines], but returns only the timeline with the given name. It returns
// at most one catalog.
func TimelinesNamed(ctx context.Context, s store.Store, name string) ([]*Catalog, error) {
	if line, ok := parseTimeline(name + "/"); !ok || line.String() != name {
		return nil, nil
	}
	return list(ctx, s, name+"/")
}

func list(ctx context.Context, s store.Store, prefix string) ([]*Catalog, error) {
	found := listing{}
	err := s.List(ctx, prefix, func(f store.File) error {
		found.add(f)
		return nil
	})
	if err = ignoreForeign(err, prefix); err != nil {
		return nil, fmt.Errorf("list the backup: %w", err)
	}
	return found.catalogs(), nil
}

// TimelinesIn is like [Timelines], but for the given files, whose names are relative to the backup
// target.
func TimelinesIn(files []store.File) []*Catalog {
	found := listing{}
	for _, f := range files {
		found.add(f)
	}
	return found.catalogs()
}

// listing collects files by timeline.
type listing map[Timeline]*Catalog

// add adds a file to the catalog of its timeline. It ignores files that are not part of a backup.
func (found listing) add(f store.File) {
	line, ok := parseTimeline(f.Name)
	if !ok {
		return
	}
	name := f.Name[len(line.Prefix()):]
	c := found[line]
	if c == nil {
		c = &Catalog{Timeline: line}
	}
	if l, ok := parseLog(name, f.Size); ok {
		c.Logs = append(c.Logs, l)
	} else if b, ok := parseBase(name, f.Size); ok {
		c.Bases = append(c.Bases, b)
	} else if markerName.MatchString(name) {
		c.Markers = append(c.Markers, name)
	} else {
		return
	}
	found[line] = c
}

func (found listing) catalogs() []*Catalog {
	all := make([]*Catalog, 0, len(found))
	for _, c := range found {
		c.sort()
		all = append(all, c)
	}
	slices.SortFunc(all, func(a, b *Catalog) int {
		return cmp.Or(cmp.Compare(a.Timeline.Cluster, b.Timeline.Cluster), cmp.Compare(a.Timeline.Number, b.Timeline.Number))
	})
	return all
}

// ignoreForeign returns nil if err only reports unreadable directories that are unrelated to the
// backup, that is, not timeline directories under prefix. Other errors are kept.
func ignoreForeign(err error, prefix string) error {
	var unreadable *store.UnreadableError
	if !errors.As(err, &unreadable) {
		return err
	}
	for _, dir := range unreadable.Directories {
		if _, ok := parseTimeline(dir + "/"); ok && strings.HasPrefix(dir+"/", prefix) {
			return fmt.Errorf("cannot read the directory %s: %w", dir, unreadable.Err)
		}
	}
	return nil
}

func (c *Catalog) sort() {
	slices.SortFunc(c.Logs, func(a, b Log) int {
		return cmp.Or(cmp.Compare(a.From, b.From), cmp.Compare(b.To, a.To),
			cmp.Compare(b.Size, a.Size), a.Time.Compare(b.Time), cmp.Compare(a.Run, b.Run))
	})
	slices.SortFunc(c.Bases, func(a, b Base) int {
		return cmp.Or(cmp.Compare(a.Revision, b.Revision), a.Time.Compare(b.Time), cmp.Compare(a.Run, b.Run))
	})
}

// Chain returns the fewest log files that cover the revisions [from, to], or a GapError.
func (c *Catalog) Chain(from, to int64) ([]Log, error) {
	var chain []Log
	next, i := from, 0
	for next <= to {
		var best *Log
		for ; i < len(c.Logs) && c.Logs[i].From <= next; i++ {
			if l := &c.Logs[i]; l.To >= next && (best == nil || l.To > best.To) {
				best = l
			}
		}
		if best == nil {
			end := to
			if i < len(c.Logs) {
				end = min(end, c.Logs[i].From-1)
			}
			return nil, &GapError{next, end}
		}
		chain, next = append(chain, *best), best.To+1
	}
	return chain, nil
}

// Reach returns the highest revision R for which the log covers [from, R] without a gap. It returns
// from - 1 if the log does not contain revision from.
func (c *Catalog) Reach(from int64) int64 {
	next := from
	for _, l := range c.Logs {
		if l.From > next {
			break
		}
		next = max(next, l.To+1)
	}
	return next - 1
}

// Newest returns the last revision that can be restored, or 0 if the timeline has no base snapshot.
func (c *Catalog) Newest() (revision int64) {
	for _, b := range c.Bases {
		revision = max(revision, c.Reach(b.Revision+1))
	}
	return revision
}

// BaseFor returns the newest base snapshot from which the revision can be restored, and the log
// files that lead from that snapshot to the revision without a gap.
func (c *Catalog) BaseFor(revision int64) (Base, []Log, error) {
	var gap error
	for _, b := range slices.Backward(c.Bases) {
		if b.Revision > revision {
			continue
		}
		chain, err := c.Chain(b.Revision+1, revision)
		if err == nil {
			return b, chain, nil
		}
		if gap == nil {
			gap = err
		}
	}
	if gap == nil {
		return Base{}, nil, fmt.Errorf("the backup has no snapshot at or below revision %d", revision)
	}
	return Base{}, nil, gap
}

// Last returns the highest revision in any file of the timeline, or 0 if there are no files.
func (c *Catalog) Last() (revision int64) {
	for _, l := range c.Logs {
		revision = max(revision, l.To)
	}
	if n := len(c.Bases); n > 0 {
		revision = max(revision, c.Bases[n-1].Revision)
	}
	return revision
}

// Gap returns the most recent range of missing revisions (see [Catalog.Gaps]), or nil if there is
// none.
func (c *Catalog) Gap() *GapError {
	if gaps := c.Gaps(); len(gaps) > 0 {
		return &gaps[len(gaps)-1]
	}
	return nil
}

// Latest returns the latest time that any file covers.
func (c *Catalog) Latest() (latest time.Time) {
	for _, l := range c.Logs {
		if l.Time.After(latest) {
			latest = l.Time
		}
	}
	for _, b := range c.Bases {
		if b.Time.After(latest) {
			latest = b.Time
		}
	}
	return latest
}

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
	point := PointInTime{w.From.Revision, later(w.From.Time, since)}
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
