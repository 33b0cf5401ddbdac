package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

const (
	// tidyEvery is how often files are merged and expired files are removed.
	tidyEvery = 10 * time.Minute
	// mergeAfter is the minimum age of log files that are merged. Until then, another member may
	// still add files for the same period.
	mergeAfter = 10 * time.Minute
	// removeAfter is how long files are kept after a merged file has replaced them, and pruneAfter
	// is how long files are kept after they have expired. The delays protect a restore that may
	// still be reading them.
	removeAfter = time.Hour
	pruneAfter  = 24 * time.Hour
	// tenantsEvery is how often the backups of former tenants are checked for expiry. Each check
	// lists the files of all tenants.
	tenantsEvery = 24 * time.Hour
)

// maintain checks the storage periodically, merges small files and removes expired ones.
func (w *writer) maintain(ctx context.Context) error {
	replaced, surveyed := map[archive.Log]time.Time{}, time.Now()
	for tidied, delay := time.Now(), w.a.intervals.survey; ; delay = min(2*delay, w.a.intervals.survey) {
		select {
		case <-time.After(delay):
			if w.sharing.idle.Load() && time.Since(surveyed) < idleEvery {
				continue
			}
		case <-w.surveyNews:
			delay = w.a.intervals.look // a conflict shows only after both clusters have stored a file
		case <-ctx.Done():
			return ctx.Err()
		}
		surveyed = time.Now()
		lines, err := w.survey(ctx)
		if errors.Is(err, errForeign) {
			return err
		}
		if err == nil && time.Since(tidied) >= tidyEvery {
			if err = w.tidy(ctx, lines, replaced); err == nil {
				tidied = time.Now()
			}
		}
		if ctx.Err() != nil {
			break
		}
		w.saveMarkers(ctx)
		w.a.maintained(err)
		if err != nil {
			w.a.log.Warn("maintenance of the continuous backup failed; will retry", zap.Error(err))
		}
	}
	return ctx.Err()
}

// tidy merges small backup files and removes replaced and expired files. It runs each step even if
// an earlier one fails, so that one bad file cannot stop retention.
func (w *writer) tidy(ctx context.Context, lines []*archive.Catalog, replaced map[archive.Log]time.Time) error {
	now := time.Now()
	err := errors.Join(w.merge(ctx, now), w.removeReplaced(ctx, now, replaced), w.prune(ctx, lines, now))
	if err := w.store.Clean(ctx, now.Add(-pruneAfter)); err != nil {
		w.a.log.Info("cannot remove incomplete uploads of the continuous backup", zap.Error(err))
	}
	// List the storage again, so that the status shows what can be restored after the cleanup.
	_, again := w.survey(ctx)
	return errors.Join(err, again)
}

func (w *writer) merge(ctx context.Context, now time.Time) error {
	for _, group := range w.job.usable().Mergeable(now.Add(-mergeAfter).Truncate(time.Hour)) {
		merged, err := archive.Merge(ctx, w.store, w.timeline, group, archive.MergedRun)
		if bad := (*archive.FileError)(nil); errors.As(err, &bad) {
			if errors.Is(err, archive.ErrCorrupt) {
				w.foundCorrupt(bad.Name, bad)
			}
			return nil // the next call groups the files without the bad file
		}
		if err != nil {
			return err
		}
		w.record(func(v *inventory) { delete(v.corrupt, merged.Name()) })
	}
	return nil
}

// removeReplaced removes the log files whose content has also been in a larger, merged file for at
// least removeAfter. The map since records when each log file was first found to be replaced in
// this way.
func (w *writer) removeReplaced(ctx context.Context, now time.Time, since map[archive.Log]time.Time) (err error) {
	covered := map[archive.Log]bool{}
	for _, l := range w.job.usable().Covered() {
		covered[l] = true
		first, seen := since[l]
		if !seen {
			since[l] = now
		} else if now.Sub(first) >= removeAfter && err == nil {
			if err = w.store.Remove(ctx, w.timeline.Prefix()+l.Name()); err != nil {
				err = fmt.Errorf("remove a merged file: %w", err)
			}
		}
	}
	maps.DeleteFunc(since, func(l archive.Log, _ time.Time) bool { return !covered[l] })
	return err
}

// prune removes the backup files that are not needed to restore any point in time within the
// retention period. It leaves alone the files that a copy or the original of this cluster may need.
func (w *writer) prune(ctx context.Context, lines []*archive.Catalog, now time.Time) (err error) {
	keep := clusterstate.BackupKeep(w.a.settings())
	since, least := now.Add(-keep-pruneAfter), int(keep/baseEvery)
	tree, own := archive.NewTimelineTree(lines), catalogOf(lines, w.timeline)
	err = w.removeExpired(ctx, w.timeline.Prefix(), own.ObsoleteAvoiding(w.job.isCorrupt, since, least))
	if len(tree.Conflict()) > 0 {
		return err
	}
	// Count the snapshots of all ancestors, because a cluster that is forced at every start may
	// never collect enough in one timeline.
	lineage, history := tree.Lineage(own), w.job.usable()
	ancestors := lineage[:len(lineage)-1]
	for _, c := range ancestors {
		history = history.With(nil, c.Bases)
	}
	oldest := true
	for _, c := range ancestors {
		names, superseded := c.Obsolete(since, least), c.Superseded(history, since, least)
		if superseded {
			names = c.Files()
		}
		err = cmp.Or(err, w.removeExpired(ctx, c.Timeline.Prefix(), names))
		// The markers link a timeline to its parent, so they stay as long as the parent does.
		if oldest = oldest && superseded && err == nil; oldest {
			err = w.removeExpired(ctx, c.Timeline.Prefix(), c.Markers)
		}
	}
	if now.Sub(w.tenantsPruned).Abs() < tenantsEvery {
		return err
	}
	foreign := tree.ForeignHost(lineage)
	failure := w.pruneFormerTenants(ctx, lineage, since, func(c *archive.Catalog, since time.Time) bool {
		return !foreign(c) && c.Superseded(history, since, least)
	})
	if failure == nil {
		w.tenantsPruned = now
	}
	return cmp.Or(err, failure)
}

// pruneFormerTenants removes the backups of tenants that were deleted, renamed or replaced by a
// restore, once the host cluster cannot be restored to any time at which they existed.
func (w *writer) pruneFormerTenants(
	ctx context.Context, lines []*archive.Catalog, since time.Time, expired func(*archive.Catalog, time.Time) bool,
) error {
	if w.a.included != nil || w.a.turn.included {
		return nil
	}
	for _, c := range lines {
		for _, window := range c.Windows() {
			if window.From.Time.Before(since) {
				since = window.From.Time
			}
		}
	}
	former, err := archive.FormerTenants(ctx, w.store, w.timeline.Cluster, w.a.cfg.Configuration().GetTenants())
	for dir, lines := range former {
		for _, c := range lines {
			if expired(c, since) {
				err = cmp.Or(err, w.removeExpired(ctx, dir+"/"+c.Timeline.Prefix(), slices.Concat(c.Files(), c.Markers)))
			}
		}
	}
	return err
}

// removeExpired removes the named files under prefix. It continues after the first failure, stops
// at the second, and returns the first error.
func (w *writer) removeExpired(ctx context.Context, prefix string, names []string) (failure error) {
	removed := 0
	for _, name := range names {
		if err := w.store.Remove(ctx, prefix+name); err == nil {
			removed++
		} else if failure == nil {
			failure = fmt.Errorf("remove expired files: %w", err)
		} else {
			break // a second failure: the problem is not limited to one file
		}
	}
	if removed > 0 {
		w.a.log.Info("removed expired files of the continuous backup",
			zap.String("line", strings.TrimSuffix(prefix, "/")), zap.Int("files", removed))
	}
	return failure
}
