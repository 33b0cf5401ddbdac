package archiver

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A copy of a member's disk has the cluster's backup settings, backup ID and timeline. To keep the
// two apart, each writer records its start time in the cluster state, and then stores a marker with
// that time and the cluster's incarnation ID in the timeline. A cluster leaves a timeline that has
// the marker of another incarnation, or of a writer that the cluster never started. The second rule
// covers copies that run without --force-new-cluster.

// markersTimeout limits how long the check for copies delays a log file.
const markersTimeout = 2 * time.Second

// foreign reports whether another cluster has stored one of the markers. startedMs is the start of
// this cluster's newest writer.
func (a *Archiver) foreign(markers []string, startedMs int64) bool {
	return slices.ContainsFunc(archive.TimelineWriters(markers), func(m archive.TimelineWriter) bool {
		return m.Incarnation != a.cfg.View().Incarnation || m.StartedMs > startedMs
	})
}

func (w *writer) listMarkers(ctx context.Context, line archive.Timeline) (names []string, err error) {
	err = w.store.List(ctx, line.Prefix()+archive.WriterMarkerPrefix, func(f store.File) error {
		names = append(names, strings.TrimPrefix(f.Name, line.Prefix()))
		return nil
	})
	return names, err
}

// mark stores this writer's marker, and removes the earlier ones.
func (w *writer) mark(ctx context.Context, earlier []archive.TimelineWriter) error {
	noted, err := w.a.recorded(ctx)
	if err != nil {
		return err
	}
	m := &w.marker
	m.Incarnation, m.StartedMs = w.a.cfg.View().Incarnation, max(time.Now().UnixMilli(), noted.StartedMs+1)
	if w.a.cfg.HostIncarnation != nil {
		m.Host = w.a.cfg.HostIncarnation()
	}
	if previous := int(noted.MarkedLines); previous <= w.timeline.Number {
		m.Parent = cmp.Or(m.Parent, previous)
	}
	if _, err := w.a.cfg.Record(ctx, &kvdpb.NoteBackup{StartedMs: m.StartedMs}); err != nil {
		return fmt.Errorf("note the writer's start: %w", err)
	}
	w.startedMs = m.StartedMs
	if err := w.store.Put(ctx, w.timeline.Prefix()+m.Name(), strings.NewReader(""), 0); err != nil {
		return fmt.Errorf("store the timeline's marker: %w", err)
	}
	// Two copies may have chosen the same new timeline. At least one sees the other's marker.
	names, err := w.listMarkers(ctx, w.timeline)
	if err != nil {
		return fmt.Errorf("list the timeline's markers: %w", err)
	}
	if slices.ContainsFunc(archive.TimelineWriters(names), func(other archive.TimelineWriter) bool { return other.Incarnation != m.Incarnation }) {
		w.unmark(ctx, *m)
		return errForeign
	}
	if _, err := w.a.cfg.Record(ctx, &kvdpb.NoteBackup{MarkedLines: uint32(w.timeline.Number + 1)}); err != nil {
		return fmt.Errorf("note the backup's timeline: %w", err)
	}
	w.unmark(ctx, earlier...)
	return nil
}

func (w *writer) unmark(ctx context.Context, markers ...archive.TimelineWriter) {
	for _, m := range markers {
		if err := w.store.Remove(ctx, w.timeline.Prefix()+m.Name()); err != nil {
			w.a.log.Info("cannot remove a marker of the continuous backup", zap.Error(err))
			return
		}
	}
}

// copiesDue reports whether an idle writer should call checkCopies. A tenant in its host cluster's
// backup saves these requests, because the host cluster's writer notices the same copies.
func (w *writer) copiesDue() bool {
	return w.file == nil && !w.a.turn.included && time.Since(w.checkedCopies) >= w.a.intervals.copies
}

// checkCopies returns errForeign if a copy of the cluster has taken over the timeline. It marks a
// timeline that has lost its marker. It requests a survey if another timeline has begun or the
// markers have changed.
func (w *writer) checkCopies(ctx context.Context) error {
	w.checkedCopies = time.Now()
	short, cancel := context.WithTimeout(ctx, markersTimeout)
	defer cancel()
	own, err := w.listMarkers(short, w.timeline)
	if err != nil {
		// Keep storing changes; the survey reports a storage that cannot be listed. Make a
		// heartbeat due, so that an idle writer finds out now whether it can still store files.
		w.stored = time.Time{}
		return ctx.Err()
	}
	// If this listing fails, the next survey finds the new timeline.
	next, _ := w.listMarkers(short, archive.Timeline{Cluster: w.timeline.Cluster, Number: int(w.nextTimeline.Load())})
	others := slices.DeleteFunc(slices.Concat(own, next), func(name string) bool { return name == w.marker.Name() })
	slices.Sort(others)
	if !slices.Equal(others, w.otherMarkers) {
		w.otherMarkers = others
		syncutil.Wake(w.surveyNews)
	}
	if w.a.foreign(own, w.startedMs) {
		noted, err := w.a.recorded(ctx) // another member may have started a writer
		if err != nil {
			return fmt.Errorf("get the backup's progress from the cluster: %w", err)
		}
		if w.startedMs = noted.GetStartedMs(); w.a.foreign(own, w.startedMs) || int(noted.GetLines()) != w.timeline.Number+1 {
			return errForeign
		}
	}
	if len(archive.TimelineWriters(own)) == 0 {
		syncutil.Wake(w.surveyNews) // other files may have gone with the marker
		return w.mark(ctx, nil)
	}
	return nil
}

// compareTimelines updates the report of timelines that ran at the same time. It returns true if a
// newer timeline looks like this one's successor, because this writer has stored nothing since.
func (w *writer) compareTimelines(lines []*archive.Catalog) (overtaken bool) {
	tree, own, conflict, newest := archive.NewTimelineTree(lines), catalogOf(lines, w.timeline), "", w.timeline.Number
	for _, c := range lines {
		newest = max(newest, c.Timeline.Number)
		overtaken = overtaken || c.Timeline.Number > w.timeline.Number && !archive.TimelineEmpty(c) && !tree.Concurrent(own, c)
	}
	w.nextTimeline.Store(int64(newest + 1))
	if found := tree.Conflict(); len(found) > 0 {
		conflict = fmt.Sprintf("the timelines %s ran at the same time, so a restore needs --timeline; this cluster writes %s. "+
			"Stop the backup of the cluster that is a copy, then see `kvctl backup prefer --help`", archive.TimelineNames(found), w.timeline)
	}
	changed := false
	w.a.update(func(p *progress) { changed, p.conflict = p.conflict != conflict, conflict })
	if changed && conflict != "" {
		w.a.log.Warn("a cluster and its copy have written to the same continuous backup", zap.String("problem", conflict))
	}
	return overtaken
}
