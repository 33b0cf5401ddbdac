package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"time"

	"github.com/kvd-io/kvd/feature/archive/store"
)

const (
	// mergedBytes is the approximate maximum size of a merged file, which is built in memory.
	mergedBytes = 32 << 20
	// mergedSpan is the period that one merged file covers.
	mergedSpan = time.Hour
)

// MergedRun is a reserved writer ID (Log.Run) in the name of a log file. It marks a file that was
// merged from a group that Mergeable returned. No real backup writer uses this ID. Log files that
// have no revisions can be replaced only by a file with this ID.
const MergedRun = math.MaxUint32

// Mergeable returns groups of log files that can each be merged into one file. A group consists of
// consecutive files from the same hour, all of which end before the given time. Merge the groups in
// order, and stop at the first failure.
func (c *Catalog) Mergeable(before time.Time) (groups [][]Log) {
	all := c.inOrder()
	// loose holds the log files that have no revisions and do not belong to a group yet. Readers
	// assume that a merged file contains every such file within the revisions and time in its name.
	// Skip a group if that assumption would be false for its merged file.
	loose := slices.DeleteFunc(slices.Clone(all), func(l Log) bool { return !l.Empty() })
	var group []Log
	size := int64(0)
	end := func() {
		if len(group) > 1 {
			rest := slices.DeleteFunc(slices.Clone(loose), func(l Log) bool { return slices.Contains(group, l) })
			if !slices.ContainsFunc(rest, mergedName(group, MergedRun).contains) {
				groups, loose = append(groups, group), rest
			}
		}
		group, size = nil, 0
	}
	for _, l := range all {
		if l.Run == MergedRun || !l.Time.Before(before) {
			end()
			continue
		}
		if n := len(group); n > 0 {
			// Also end the group where the wall clock was set back, so that the time in a file's
			// name remains an upper bound for the times inside the file.
			last := group[n-1]
			if l.From != last.To+1 || l.Time.Before(last.Time) || !sameSpan(l, last) || size+l.Size > mergedBytes && !last.Empty() {
				end()
			}
		}
		group, size = append(group, l), size+l.Size
	}
	end()
	return groups
}

func sameSpan(a, b Log) bool { return a.Time.Truncate(mergedSpan).Equal(b.Time.Truncate(mergedSpan)) }

func mergedName(group []Log, run uint32) Log {
	last := group[len(group)-1]
	return Log{From: group[0].From, To: last.To, Time: last.Time, Run: run}
}

// contains reports whether the merged log file l includes another log file, "empty", which must
// have no revisions. It decides from the file names alone.
func (l Log) contains(empty Log) bool {
	return empty.Run != MergedRun && l.From <= empty.From && empty.To <= l.To && sameSpan(l, empty) && !empty.Time.After(l.Time)
}

// Merge concatenates the files of a group from Mergeable into one new file.
func Merge(ctx context.Context, s store.Store, line Timeline, group []Log, run uint32) (Log, error) {
	out := mergedName(group, run)
	var file bytes.Buffer
	for _, l := range group {
		if err := copyLog(ctx, s, line, l, &file); err != nil {
			return out, fmt.Errorf("merge files of the log: %w", err)
		}
	}
	out.Size = int64(file.Len())
	if err := s.Put(ctx, line.Prefix()+out.Name(), &file, out.Size); err != nil {
		return out, err
	}
	// Read the merged file back and verify it, because the files that it replaces will be removed.
	return out, copyLog(ctx, s, line, out, io.Discard)
}

func copyLog(ctx context.Context, s store.Store, line Timeline, l Log, to io.Writer) error {
	name := line.Prefix() + l.Name()
	content, err := s.Get(ctx, name)
	if err != nil {
		return asFileError(l.Name(), fmt.Errorf("read %s: %w", name, err))
	}
	return errors.Join(asFileError(l.Name(), copyParts(to, content, name)), content.Close())
}

// Covered lists the files whose changes are all in another file.
func (c *Catalog) Covered() []Log {
	_, covered := c.partition()
	return covered
}

func (c *Catalog) partition() (needed, covered []Log) {
	merged := map[int64][]Log{}
	span := func(l Log) int64 { return l.Time.Truncate(mergedSpan).Unix() }
	for _, l := range c.Logs {
		if l.Run == MergedRun {
			merged[span(l)] = append(merged[span(l)], l)
		}
	}
	var reach, mergedReach int64
	for _, l := range c.Logs { // c.Logs is sorted by first revision, then by most revisions and largest size
		var replaced bool
		switch {
		case l.Empty():
			replaced = slices.ContainsFunc(merged[span(l)], func(m Log) bool { return m.contains(l) })
		case l.Run == MergedRun:
			replaced, mergedReach, reach = l.To <= mergedReach, max(mergedReach, l.To), max(reach, l.To)
		default:
			replaced, reach = l.To <= reach, max(reach, l.To)
		}
		if replaced {
			covered = append(covered, l)
		} else {
			needed = append(needed, l)
		}
	}
	return needed, covered
}
