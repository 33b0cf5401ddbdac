package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/backup/etcdfile"
)

// Point selects the state to restore, by time or by revision. The zero value selects the newest
// state in the backup.
type Point struct {
	Time     time.Time
	Revision int64
}

// endOfTime is later than every change in a backup.
var endOfTime = time.Unix(1<<40, 0)

// Resolve finds the timeline and the revision for the restore point p. lines holds the timelines of
// one cluster, newest first. If p is ambiguous or cannot be restored, the error says what to choose
// instead.
func Resolve(ctx context.Context, from Place, lines []*Catalog, p Point) (Wanted, error) {
	switch {
	case len(lines) == 0:
		return Wanted{}, errNoBase
	case !p.Time.IsZero():
		return resolveTime(ctx, from, lines, p.Time)
	case p.Revision > 0:
		return resolveRevision(from, lines, p.Revision)
	}
	c := lines[0]
	newest := c.Newest()
	switch {
	case newest == 0 && len(lines) > 1:
		return Wanted{}, fmt.Errorf("the newest timeline has no snapshot yet. Choose an older one:%s", DescribeTimelines(lines[1:]))
	case newest == 0:
		return Wanted{}, errNoBase
	case newest < c.Last():
		_, gap := c.Chain(newest+1, c.Last())
		return Wanted{}, fmt.Errorf("cannot restore the newest state (revision %d): %w. The last revision before the gap is %d",
			c.Last(), gap, newest)
	}
	return Wanted{From: from, Catalog: c, Revision: newest, At: endOfTime}, nil
}

func resolveRevision(from Place, lines []*Catalog, revision int64) (Wanted, error) {
	matches := lines
	if len(lines) > 1 {
		matches = slices.DeleteFunc(slices.Clone(lines), func(c *Catalog) bool {
			return len(c.Bases) == 0 || revision < c.Bases[0].Revision || revision > c.Last()
		})
	}
	switch {
	case len(matches) == 0:
		return Wanted{}, fmt.Errorf("no timeline covers revision %d. The backup has:%s", revision, DescribeTimelines(lines))
	case len(matches) > 1:
		return Wanted{}, fmt.Errorf("revision %d exists in several timelines. Choose one:%s", revision, DescribeTimelines(matches))
	case revision > matches[0].Last():
		return Wanted{}, fmt.Errorf("revision %d is not in the backup, which ends at revision %d", revision, matches[0].Last())
	}
	return Wanted{From: from, Catalog: matches[0], Revision: revision}, nil
}

func resolveTime(ctx context.Context, from Place, lines []*Catalog, at time.Time) (Wanted, error) {
	var found Wanted
	var matches []*Catalog
	var failure error
	for _, c := range lines {
		w := Wanted{From: from, Catalog: c, At: at}
		_, err := avoidingBadFiles(c, func(c *Catalog) (err error) {
			if w.Revision, err = c.revisionAt(ctx, from, at); err == nil {
				_, err = c.plan(w.Revision, at)
			}
			return err
		})
		switch {
		case err == nil:
			found, matches = w, append(matches, c)
		case len(c.Bases) > 0 && !at.Before(c.Bases[0].Time) && !at.After(c.Latest()):
			// This timeline covers the time but cannot restore it. Count it as a match, so that
			// another timeline is not silently restored instead.
			failure, matches = err, append(matches, c)
		case failure == nil:
			failure = err
		}
	}
	switch {
	case len(matches) > 1:
		return Wanted{}, fmt.Errorf("%s is in several timelines. Choose one:%s", at.Format(timeFormat), DescribeTimelines(matches))
	case found.Catalog != nil:
		return found, nil
	case len(matches) == 0 && len(lines) > 1:
		return Wanted{}, fmt.Errorf("no timeline covers %s. The backup has:%s", at.Format(timeFormat), DescribeTimelines(lines))
	}
	return Wanted{}, failure
}

// revisionAt returns the revision that was current at the given time, like [Catalog.At]. The
// cluster records the time of a revision up to a second late, so At may return too low a revision
// right after a base snapshot. For a time within one second after a snapshot, revisionAt therefore
// returns at least the snapshot's revision, unless a standby took that snapshot during a gap.
func (c *Catalog) revisionAt(ctx context.Context, from Place, at time.Time) (int64, error) {
	if err := c.checkGaps(at); err != nil {
		return 0, err
	}
	moments, err := c.pointsAround(ctx, from, at)
	if err != nil {
		return 0, err
	}
	revision, err := findRevision(moments, at, c.complete)
	for _, b := range c.Bases {
		if !at.Before(b.Time) && at.Sub(b.Time) < time.Second && revision < b.Revision && c.checkGaps(b.Time) == nil {
			revision, err = b.Revision, nil
		}
	}
	return revision, err
}

// DescribeTimelines formats the restorable time ranges of the timelines for a message. Each range
// is on its own line, which starts with a newline character.
func DescribeTimelines(lines []*Catalog) string {
	var text strings.Builder
	for _, c := range lines {
		windows := c.Windows()
		if len(windows) == 0 {
			fmt.Fprintf(&text, "\n  --timeline %s   no snapshot", c.Timeline)
		}
		for _, w := range windows {
			fmt.Fprintf(&text, "\n  --timeline %s   %s", c.Timeline, w)
		}
	}
	return text.String()
}

// String formats the restorable time range in local time. The start is rounded up and the end is
// rounded down to whole seconds, so that both printed times can be restored.
func (w Window) String() string {
	from, to := w.From.Time.Add(time.Second-1).Truncate(time.Second), w.To.Time.Truncate(time.Second)
	if from.After(to) {
		from = to
	}
	return fmt.Sprintf("%s to %s (revisions %d to %d)",
		from.Local().Format(timeFormat), to.Local().Format(timeFormat), w.From.Revision, w.To.Revision)
}

// FileError reports a file that is corrupt, or that was listed but cannot be found. Other files may
// hold the same changes.
type FileError struct {
	// Name is the name of the file within its timeline.
	Name string
	Err  error
}

func (e *FileError) Error() string { return e.Err.Error() }
func (e *FileError) Unwrap() error { return e.Err }

// avoidingBadFiles calls try with the catalog. Each time try fails with a FileError, it removes
// that corrupt or missing file from the catalog and calls try again. On success, it returns the
// errors of the removed files.
func avoidingBadFiles(c *Catalog, try func(*Catalog) error) (skipped []error, err error) {
	for {
		var bad *FileError
		if err = try(c); err == nil {
			return skipped, nil
		}
		if !errors.As(err, &bad) {
			return nil, errors.Join(append(skipped, err)...)
		}
		rest := c.Without(func(name string) bool { return name == bad.Name })
		// Give up if no base snapshot is left, or if the bad file is an unmerged log file without
		// revisions. Such a file may hold changes to users and roles, and no other file can replace
		// it.
		if l, ok := parseLog(bad.Name, 0); ok && l.Empty() && l.Run != MergedRun || len(rest.Bases) == 0 {
			return nil, errors.Join(append(skipped, err)...)
		}
		c, skipped = rest, append(skipped, err)
	}
}

// Wanted identifies the past state to restore: a timeline, a revision and optionally a key prefix.
// [Resolve] returns a Wanted.
type Wanted struct {
	From     Place
	Catalog  *Catalog
	Revision int64
	// At is a time at which Revision was current. It selects the users, roles and leases, which can
	// change without a new revision. Zero means the time when Revision was written.
	At time.Time
	// Prefix, if not empty, selects only the keys with this prefix.
	Prefix []byte
	// CompactAt is the revision at which the restored history begins. With 0, it begins at the base
	// snapshot, and includes what the source has compacted since. See [Wanted.SourceCompaction].
	CompactAt int64
}

// read chooses the files that are needed to restore w, opens the base snapshot, and passes both to
// fn. If a file turns out to be corrupt or missing, read calls fn again with a choice that avoids
// the file. It returns the errors of the files that were avoided.
func (w *Wanted) read(ctx context.Context, dir string, fn func(plan, *baseReader) error) ([]error, error) {
	return avoidingBadFiles(w.Catalog, func(c *Catalog) (err error) {
		p, err := c.plan(w.Revision, w.At)
		if err != nil {
			return err
		}
		reader, err := openBase(ctx, w.From, c.Timeline, p.base, dir)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, reader.Close()) }()
		if p.base.Revision > w.Revision && reader.contents.CompactRevision > w.Revision {
			_, _, err := c.BaseFor(w.Revision)
			return fmt.Errorf("cannot restore revision %d: %w", w.Revision, err)
		}
		return fn(p, reader)
	})
}

// has reports whether a row belongs in the restored state, by its revision and key prefix. A row
// without a key only marks a revision, so it matches any prefix.
func (w *Wanted) has(rev etcdfile.Revision, kv *etcdfile.KeyValue) bool {
	return rev.Main <= w.Revision && (len(kv.Key) == 0 || bytes.HasPrefix(kv.Key, w.Prefix))
}
