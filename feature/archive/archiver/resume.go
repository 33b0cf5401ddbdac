package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// resume returns a writer that continues the cluster's timeline after the last file that any member
// has stored. It reads only file names, because members cannot decrypt an encrypted backup.
func (a *Archiver) resume(ctx context.Context, j *job, s store.Store) (*writer, error) {
	id, err := a.backupID(ctx)
	if err != nil {
		return nil, fmt.Errorf("get the cluster's backup id: %w", err)
	}
	lines, err := archive.TimelinesOf(ctx, s, id)
	if err != nil {
		return nil, err
	}
	if j.where.undecided && !a.turn.included && followsEncrypted(ctx, s, lines) {
		return nil, errPlainText
	}
	// List the files first, and only then read the backup's progress from the cluster state.
	// Another member may still be writing files. In the opposite order, its newest file could
	// appear to have revisions that the cluster never recorded.
	most, err := a.note(ctx, 0, 0)
	if err != nil {
		return nil, fmt.Errorf("get the backup's progress from the cluster: %w", err)
	}
	c, err := a.chooseTimeline(ctx, id, lines, most)
	if err != nil {
		return nil, fmt.Errorf("note the backup's timeline: %w", err)
	}
	current, err := a.cfg.Current(ctx)
	if err != nil {
		return nil, fmt.Errorf("get the current revision: %w", err)
	}
	oldest := a.cfg.Oldest()
	if logged := lastLogged(c); logged+1 < oldest {
		// The previous writer may have stored more files since the listing, which allowed the
		// cluster to discard their history. Only a listing that is newer than oldest proves a gap.
		newer, err := archive.TimelinesOf(ctx, s, id)
		if err != nil {
			return nil, err
		}
		if lastLogged(catalogOf(newer, c.Timeline)) > logged {
			return a.resume(ctx, j, s)
		}
	}
	w := &writer{a: a, job: j, store: s, timeline: c.Timeline, token: 1 + rand.Uint32N(archive.MergedRun-1), from: current + 1}
	w.resumeAfter(c, oldest)
	if w.resumedAt = c.Latest(); w.resumedAt.IsZero() {
		w.resumedAt = time.Now()
	}
	w.inspect(j.catalog(), c)
	if err := w.loadMarkers(ctx); err != nil {
		a.log.Info("cannot list the files of the continuous backup that are known to be corrupt", zap.Error(err))
	}
	w.compareTimelines(lines)
	w.surveyNews = make(chan struct{}, 1)
	if slices.ContainsFunc(lines, func(other *archive.Catalog) bool { return other != c }) {
		w.surveyNews <- struct{}{}
	}
	w.marker = archive.WriterOf(c)
	if archive.TimelineEmpty(c) {
		w.marker.AfterMs = cmp.Or(w.marker.AfterMs, archive.TimelineEndMs(lines))
		if len(c.Markers) == 0 {
			w.marker.Inherited = most
		}
	}
	return w, nil
}

var errPlainText = errors.New("the target holds an encrypted backup, and this one would not be encrypted: " +
	"start the backup with --encrypt-to KEY, or with --encrypt-to none to store plain text")

// followsEncrypted reports whether the storage s holds another cluster's encrypted backup, but no
// base snapshot of this cluster yet. In that situation, this cluster may have been restored from
// the encrypted backup. It would then have lost its encryption settings, because snapshots do not
// contain the keys.
func followsEncrypted(ctx context.Context, s store.Store, own []*archive.Catalog) bool {
	if slices.ContainsFunc(own, func(c *archive.Catalog) bool { return len(c.Bases) > 0 }) {
		return false
	}
	others, _ := archive.Timelines(ctx, s) // another cluster's unreadable files must not stop this backup
	return slices.ContainsFunc(others, func(c *archive.Catalog) bool { return len(c.Bases) > 0 && c.Bases[len(c.Bases)-1].Sealed })
}

// note records that the backup has all revisions up to stored, and is about to write those up to
// storing. 0 leaves a value unchanged. note returns the highest revision ever recorded.
func (a *Archiver) note(ctx context.Context, stored, storing int64) (most int64, err error) {
	noted, err := a.cfg.Record(ctx, &kvdpb.NoteBackup{Stored: stored, Storing: storing})
	return noted.GetStoring(), err
}

// recorded brings the view of the cluster state up to date, and returns the backup's progress.
func (a *Archiver) recorded(ctx context.Context) (*kvdpb.NoteBackup, error) {
	if err := a.cfg.Barrier(ctx); err != nil {
		return nil, err
	}
	return a.cfg.Record(ctx, &kvdpb.NoteBackup{})
}

// backupID returns the ID that names this cluster's directories in the backup storage. A backup
// that began below compatibility level 5 keeps using the cluster ID.
func (a *Archiver) backupID(ctx context.Context) (uint64, error) {
	if a.host != nil {
		return a.host.HostID(ctx)
	}
	noted, err := a.recorded(ctx)
	if err != nil || noted.Id != 0 {
		return noted.GetId(), err
	}
	id := a.cfg.View().ClusterID
	if noted.Storing == 0 {
		id = 1 + rand.Uint64N(math.MaxUint64)
	}
	noted, err = a.cfg.Record(ctx, &kvdpb.NoteBackup{Id: id})
	return noted.GetId(), err
}

// chooseTimeline returns the backup timeline to write to. That is the timeline that the cluster
// state names, or else the newest timeline in the storage.
//
// The parameter most is the highest revision that the cluster has recorded for its backup. If the
// chosen timeline has higher revisions, this cluster never wrote them, so chooseTimeline starts a
// new timeline instead. It does the same if another cluster has marked the timeline.
func (a *Archiver) chooseTimeline(ctx context.Context, id uint64, lines []*archive.Catalog, most int64) (*archive.Catalog, error) {
	noted, err := a.recorded(ctx)
	if err != nil {
		return nil, err
	}
	newest := 0
	if n := len(lines); n > 0 {
		newest = lines[n-1].Timeline.Number
	}
	number := newest
	if noted.GetLines() > 0 {
		number = int(noted.Lines) - 1
	}
	c := catalogOf(lines, archive.Timeline{Cluster: id, Number: number})
	if last := c.Last(); last > most || a.foreign(c.Markers, noted.GetStartedMs()) {
		c = &archive.Catalog{Timeline: archive.Timeline{Cluster: id, Number: max(newest, number) + 1}}
		a.log.Warn("the backup has files that this cluster never wrote, as after a restart from an older disk image "+
			"or with --force-new-cluster; starting a new timeline",
			zap.Stringer("line", c.Timeline), zap.Int64("stored", last), zap.Int64("known", most))
	}
	if int(noted.Lines) != c.Timeline.Number+1 {
		_, err = a.cfg.Record(ctx, &kvdpb.NoteBackup{Lines: uint32(c.Timeline.Number + 1)})
	}
	return c, err
}

func catalogOf(lines []*archive.Catalog, line archive.Timeline) *archive.Catalog {
	for _, c := range lines {
		if c.Timeline == line {
			return c
		}
	}
	return &archive.Catalog{Timeline: line}
}

// lastLogged returns the last revision in the log files of c, or 0 if there are none.
func lastLogged(c *archive.Catalog) (revision int64) {
	for _, l := range c.Logs {
		revision = max(revision, l.To)
	}
	return revision
}

// resumeAfter makes the writer continue after the last revision stored in c, provided that the
// cluster still has all later history. oldest is the oldest revision that the cluster has.
func (w *writer) resumeAfter(c *archive.Catalog, oldest int64) {
	stored := lastLogged(c)
	// If there is no log to continue, start the log at a base snapshot. Choose the oldest snapshot
	// whose later changes the cluster still has. Starting at a newer snapshot would leave the time
	// between the snapshots unrestorable.
	for _, b := range c.Bases {
		if stored == 0 || stored+1 < oldest {
			stored = max(stored, b.Revision)
		}
	}
	switch {
	case stored == 0: // nothing is stored yet
	case stored+1 < oldest:
		w.a.log.Warn("history was discarded before it was stored, so the continuous backup has a gap",
			zap.Int64("from", stored+1), zap.Int64("to", w.from-1))
	default:
		w.from = stored + 1
	}
	// Readers sort files that end at the same revision by time. Remember the latest such file, so
	// that new files get a later time.
	for _, l := range c.Logs {
		if l.To == w.from-1 && l.Time.After(w.last.Time) {
			w.last = l
		}
	}
}
