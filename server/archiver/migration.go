package archiver

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"
)

// A migration replaces a cluster's history with that of its source. Nothing is stored while the
// cluster is a standby, and the backup then continues in a new timeline.

// claimTimeout bounds one attempt to begin that timeline.
const claimTimeout = 5 * time.Second

var errMigrated = errors.New("the cluster has become the destination of a migration")

// observeStandby ends the current timeline when the cluster becomes a standby. Every member does
// so, because any of them may be down. That skips some timeline numbers.
func (a *Archiver) observeStandby(ctx context.Context) {
	if a.cfg.View().Standby() == nil {
		a.timelineEnded = false
		return
	}
	if a.timelineEnded {
		return
	}
	a.migrations.Add(1)
	ctx, cancel := context.WithTimeout(ctx, claimTimeout)
	defer cancel()
	var err error
	if a.settings().GetBackupTarget() != "" {
		err = a.endTimeline(ctx)
	}
	if a.timelineEnded = err == nil; err != nil {
		a.log.Info("cannot begin a new timeline of the continuous backup for a migration; will retry", zap.Error(err))
	}
}

func (a *Archiver) endTimeline(ctx context.Context) error {
	noted, err := a.claim(ctx, 0, 0)
	if err == nil && noted.GetLines() > 0 {
		_, err = a.claim(ctx, 0, noted.Lines+1)
	}
	return err
}

// checkHistory fails if what the writer has read may come from a migration.
func (w *writer) checkHistory() error {
	if w.a.cfg.View().Standby() != nil || w.a.migrations.Load() != w.job.where.migrations {
		return errMigrated
	}
	return nil
}
