package node

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A migration replaces a cluster's history with that of its source. The backup pauses while the
// cluster is a standby, and then continues in a new timeline.

// claimTimeout limits one attempt to record a new backup timeline in the cluster state.
const claimTimeout = 5 * time.Second

var errMigrated = errors.New("the cluster has become the destination of a migration")

// observeStandby ends the backup's current timeline when the cluster becomes the standby of a
// migration. All members do this instead of just one, because that one might be down. Each of them
// increments the timeline number, so some numbers are skipped.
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
	noted, err := a.cfg.Record(ctx, &kvdpb.NoteBackup{})
	if err == nil && noted.GetLines() > 0 {
		_, err = a.cfg.Record(ctx, &kvdpb.NoteBackup{Lines: noted.Lines + 1})
	}
	return err
}

// checkHistory returns errMigrated if the cluster is a standby, or has been one since the job
// began. The data that the writer has read may then come from the migration's source.
func (w *writer) checkHistory() error {
	if w.a.cfg.View().Standby() != nil || w.a.migrations.Load() != w.job.where.migrations {
		return errMigrated
	}
	return nil
}
