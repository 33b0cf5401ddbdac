package client

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/internal/feature/backup/damage"
)

// markedFile identifies a backup file that a member has marked as corrupt. Its path is relative to
// the backup target.
type markedFile struct {
	path string
	size int64
}

// markers is the set of backup files that are marked as corrupt.
type markers map[markedFile]bool

// add parses f as a corruption marker, and adds the backup file that the marker names. It ignores
// files that are not markers.
func (all markers) add(f store.File) error {
	if timeline, name, found := strings.Cut(f.Name, "/"+damage.Dir); found {
		if m, ok := damage.Parse(damage.Dir + name); ok {
			all[markedFile{timeline + "/" + m.File, m.Size}] = true
		}
	}
	return nil
}

// markedFiles returns the files in the cluster's own backup that are marked as corrupt.
// Backup.Tenants collects the marked files of the tenants.
func (b *Backup) markedFiles(ctx context.Context) (markers, error) {
	marked := markers{}
	for _, c := range b.Lines {
		if err := b.List(ctx, c.Line.Prefix()+damage.Dir, marked.add); err != nil {
			return marked, fmt.Errorf("list the files that are known to be corrupt: %w", err)
		}
	}
	return marked, nil
}

// part returns the time ranges that can be restored from b without the files that are known to be
// corrupt, and lists those files.
func (b *Backup) part(marked markers) Part {
	part := Part{URL: b.Where.String(), Periods: []Period{}}
	for _, c := range slices.Backward(b.Lines) {
		corrupt := map[string]bool{}
		check := func(name string, size int64) {
			if damage.Truncated(name, size) || marked[markedFile{b.dir + c.Line.Prefix() + name, size}] {
				corrupt[name], part.Corrupt = true, append(part.Corrupt, c.Line.Prefix()+name)
			}
		}
		for _, base := range c.Bases {
			check(base.Name(), base.Size)
		}
		for _, l := range c.Logs {
			check(l.Name(), l.Size)
		}
		part.Periods = append(part.Periods, periodsAvoiding(c, corrupt)...)
	}
	return part
}

func periodsAvoiding(c *archive.Catalog, corrupt map[string]bool) (periods []Period) {
	usable := c.Without(func(name string) bool { return corrupt[name] })
	for _, w := range usable.Windows() {
		periods = append(periods, Period{w.From.Time, w.To.Time})
	}
	// Some log files have no revisions, and hold only other changes, such as those to users. Losing
	// such a file leaves no gap in the revisions, so the periods computed so far still include its
	// time. For each such corrupt file, exclude the time from the previous log file to the next
	// base snapshot. Skip the file if a merged log file has the same content.
	for _, l := range c.Logs {
		if !corrupt[l.Name()] || !l.Empty() || l.Run == archive.MergedRun ||
			slices.Contains(usable.With([]archive.Log{l}, nil).Covered(), l) {
			continue
		}
		before := archive.Catalog{Logs: slices.DeleteFunc(slices.Clone(c.Logs), func(other archive.Log) bool { return !other.Time.Before(l.Time) })}
		hole := Period{before.Latest().Add(time.Millisecond), c.Latest()}
		if i := slices.IndexFunc(usable.Bases, func(b archive.Base) bool { return b.Time.After(l.Time) }); i >= 0 {
			hole.To = usable.Bases[i].Time.Add(-time.Millisecond)
		}
		periods = without(periods, []Period{hole})
	}
	return periods
}
