package archiver

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

const (
	// tidyEvery is how often it is looked what can be merged and removed.
	tidyEvery = 10 * time.Minute
	// mergeAfter is how old files are that are merged: another member may still add some before.
	mergeAfter = 10 * time.Minute
	// removeAfter is for how long files stay that others have replaced, and those that nobody was
	// promised any more: a restore may be reading them.
	removeAfter = time.Hour
	pruneAfter  = 24 * time.Hour
)

// tidy keeps the number of files small, and removes what is older than was promised.
func (w *writer) tidy(ctx context.Context) error {
	replaced := map[string]time.Time{}
	for pause.For(ctx, tidyEvery) {
		if err := w.tidyOnce(ctx, replaced); err != nil && ctx.Err() == nil {
			w.a.log.Warn("could not tidy up the continuous backup; it is tried again", zap.Error(err))
		}
	}
	return ctx.Err()
}

func (w *writer) tidyOnce(ctx context.Context, replaced map[string]time.Time) error {
	// What was removed is looked for again each time: some storages remove later than they say.
	lines, err := archive.LinesOf(ctx, w.store, w.line.Cluster)
	if err != nil {
		return err
	}
	now := time.Now()
	keep := clusterstate.BackupKeep(w.a.cfg.View().Settings)
	since, least := now.Add(-keep-pruneAfter), int(keep/baseEvery)
	bases := 0
	for _, c := range lines {
		if c.Line == w.line {
			bases = len(c.Bases)
			if err := w.merge(ctx, c, now); err != nil {
				return err
			}
			if err := w.removeReplaced(ctx, c, now, replaced); err != nil {
				return err
			}
		}
	}
	for _, c := range lines {
		names := c.Obsolete(since, least)
		if c.Line != w.line && c.Latest().Before(since) && bases > least {
			names = c.Files()
		}
		for _, name := range names {
			if err := w.store.Remove(ctx, c.Line.Prefix()+name); err != nil {
				return fmt.Errorf("remove what is older than %s: %w", keep, err)
			}
		}
		if len(names) > 0 {
			w.a.log.Info("removed what is older than the backup is kept", zap.Stringer("line", c.Line), zap.Int("files", len(names)))
		}
	}
	return w.store.Clean(ctx, now.Add(-pruneAfter))
}

func (w *writer) merge(ctx context.Context, c *archive.Catalog, now time.Time) error {
	for _, group := range c.Mergeable(now.Add(-mergeAfter).Truncate(time.Hour)) {
		if _, err := archive.Merge(ctx, w.store, c.Line, group, w.token); err != nil {
			return err
		}
	}
	return nil
}

// removeReplaced removes files once they have been seen to be replaced for a while.
func (w *writer) removeReplaced(ctx context.Context, c *archive.Catalog, now time.Time, replaced map[string]time.Time) error {
	for _, l := range c.Covered() {
		name := c.Line.Prefix() + l.Name()
		first, seen := replaced[name]
		switch {
		case !seen:
			replaced[name] = now
		case now.Sub(first) >= removeAfter:
			if err := w.store.Remove(ctx, name); err != nil {
				return fmt.Errorf("remove a file that was merged: %w", err)
			}
			delete(replaced, name)
		}
	}
	return nil
}
