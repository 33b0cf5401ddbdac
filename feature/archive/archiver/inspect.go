package archiver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/placement/clusterstate"
)

// inventory tracks the backup files of a job's timeline: the files in the last listing of the
// storage, plus the files that the job has stored since.
type inventory struct {
	mu    sync.Mutex
	files *archive.Catalog
	// corrupt is the set of names of corrupt files. stateFiles is the set of names of log files
	// that have no revisions, but have changes to users, roles or leases.
	corrupt, stateFiles map[string]bool
	// shared is the last heartbeat that was stored in the member's shared file, if any.
	shared archive.Log
	// stateLostAt is the last time that a log file with only user, role or lease changes was found
	// to be missing or corrupt. Such a file has no revisions, so its loss leaves no gap in the
	// names of the other files. Only a later base snapshot repairs the loss.
	stateLostAt time.Time
}

// catalog returns the known files, or nil before the first listing. The result is never modified.
func (v *inventory) catalog() *archive.Catalog {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.files
}

// usable returns the known files that are not known to be corrupt.
func (v *inventory) usable() *archive.Catalog {
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.corrupt) == 0 {
		return v.files
	}
	return v.files.Without(func(name string) bool { return v.corrupt[name] })
}

// restorable returns the usable files and the shared heartbeat.
func (v *inventory) restorable() *archive.Catalog {
	c := v.usable()
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.shared.Time.IsZero() && v.shared.Time.After(c.Latest()) {
		return c.With([]archive.Log{v.shared}, nil)
	}
	return c
}

// isCorrupt reports whether a file is known to be corrupt.
func (v *inventory) isCorrupt(name string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.corrupt[name]
}

// record calls fn to modify the file inventory, and then recomputes what the backup status reports
// as restorable.
func (w *writer) record(fn func(v *inventory)) {
	v := &w.job.inventory
	v.mu.Lock()
	fn(v)
	v.mu.Unlock()
	w.a.listed(v.restorable)
}

// foundCorrupt marks a backup file as corrupt, so that it no longer counts as restorable.
func (w *writer) foundCorrupt(name string, err error) {
	known := false
	w.record(func(v *inventory) {
		known, v.corrupt[name] = v.corrupt[name], true
		if v.stateFiles[name] && !known {
			v.stateLostAt = time.Now()
		}
	})
	if !known {
		w.a.log.Error("a file of the continuous backup is corrupt", zap.Error(err))
		w.a.incident(err.Error())
	}
}

// errForeign means that the stored timeline has files that this cluster never wrote. It stops
// the writer, and the next attempt starts a new timeline.
var errForeign = errors.New("the timeline has files that this cluster never wrote")

// survey lists the backup storage and compares the listing with the files that the job expects. It
// returns the files of all the cluster's timelines.
func (w *writer) survey(ctx context.Context) ([]*archive.Catalog, error) {
	before := w.job.catalog()
	lines, err := archive.TimelinesOf(ctx, w.store, w.timeline.Cluster)
	if err != nil {
		return nil, err
	}
	listed := catalogOf(lines, w.timeline)
	if listed.Last() > w.job.catalog().Last() {
		if most, err := w.a.note(ctx, 0, 0); err == nil && listed.Last() > most {
			return nil, errForeign
		}
	}
	w.inspect(before, listed)
	if w.compareTimelines(lines) {
		// Store a file even if the cluster is idle, to show that it is still running.
		short, cancel := context.WithTimeout(ctx, flushTimeout)
		defer cancel()
		w.job.storeLog(short, flushRequest{})
	}
	return lines, nil
}

// inspect replaces the inventory with a listing, and reports files that were lost or have changed.
// before is the inventory from before the listing began.
func (w *writer) inspect(before, listed *archive.Catalog) {
	if before == nil || before.Timeline != listed.Timeline {
		before = &archive.Catalog{Timeline: listed.Timeline}
		w.record(func(v *inventory) {
			v.files, v.corrupt, v.stateFiles, v.shared = before, map[string]bool{}, map[string]bool{}, archive.Log{}
		})
	}
	sizes, had := sizesOf(listed), sizesOf(before)
	for name, size := range sizes {
		if old, ok := had[name]; ok && size < old {
			w.foundCorrupt(name, fmt.Errorf("%s%s has shrunk from %d to %d bytes", w.timeline.Prefix(), name, old, size))
		}
	}
	var lost []string
	w.record(func(v *inventory) {
		logs := slices.DeleteFunc(slices.Clone(v.files.Logs), func(l archive.Log) bool { _, old := had[l.Name()]; return old })
		bases := slices.DeleteFunc(slices.Clone(v.files.Bases), func(b archive.Base) bool { _, old := had[b.Name()]; return old })
		v.files = listed.With(logs, bases)
		lost = v.lost(before, sizes, clusterstate.BackupKeep(w.a.settings()))
		for name := range had {
			if _, there := sizes[name]; !there {
				delete(v.corrupt, name)
				delete(v.stateFiles, name)
			}
		}
	})
	for name, size := range sizes {
		if archive.Truncated(name, size) {
			w.foundCorrupt(name, fmt.Errorf("%s%s: %w: it was truncated to %d bytes", w.timeline.Prefix(), name, archive.ErrCorrupt, size))
		}
	}
	if len(lost) > 0 {
		w.a.log.Error("files were removed from the continuous backup", zap.Int("files", len(lost)), zap.String("first", lost[0]))
		w.a.incident(fmt.Sprintf("files were removed from the storage (%d, for example %s%s)", len(lost), w.timeline.Prefix(), lost[0]))
	}
}

func sizesOf(c *archive.Catalog) map[string]int64 {
	sizes := make(map[string]int64, len(c.Logs)+len(c.Bases))
	for _, l := range c.Logs {
		sizes[l.Name()] = l.Size
	}
	for _, b := range c.Bases {
		sizes[b.Name()] = b.Size
	}
	return sizes
}

// lost returns the names of the files in before that are missing from present, although they had
// neither expired nor been replaced.
func (v *inventory) lost(before *archive.Catalog, present map[string]int64, keep time.Duration) (names []string) {
	expired := map[string]bool{}
	for _, name := range before.Obsolete(time.Now().Add(-keep), 0) {
		expired[name] = true
	}
	gone := func(name string) bool { _, there := present[name]; return !there && !expired[name] }
	for _, b := range before.Bases {
		if gone(b.Name()) {
			names = append(names, b.Name())
		}
	}
	for _, l := range before.Logs {
		switch name := l.Name(); {
		case !gone(name):
		case !l.Empty():
			if _, err := v.files.Chain(l.From, l.To); err != nil {
				names = append(names, name)
			}
		case l.Run == archive.MergedRun,
			v.stateFiles[name] && !slices.Contains(v.files.With([]archive.Log{l}, nil).Covered(), l):
			names, v.stateLostAt = append(names, name), time.Now()
		}
	}
	return names
}

// loadMarkers reads the corruption markers: empty files in the backup storage with which earlier
// writers flagged corrupt backup files. It ignores a marker if the flagged file's size has changed,
// because that file has been replaced.
func (w *writer) loadMarkers(ctx context.Context) error {
	w.markers = map[string]string{}
	prefix, sizes := w.timeline.Prefix(), sizesOf(w.job.catalog())
	return w.store.List(ctx, prefix+archive.DamageDir, func(f store.File) error {
		m, ok := archive.ParseDamageMarker(strings.TrimPrefix(f.Name, prefix))
		if !ok {
			return nil
		}
		w.markers[m.File] = f.Name
		if size, present := sizes[m.File]; present && size == m.Size {
			w.record(func(v *inventory) { v.corrupt[m.File] = true })
			w.a.update(func(p *progress) {
				if m.Found.After(p.incidentAt) {
					p.incident, p.incidentAt = fmt.Sprintf("%s%s: %v", prefix, m.File, archive.ErrCorrupt), m.Found
				}
			})
		}
		return nil
	})
}

// saveMarkers creates and removes corruption markers in the backup storage, so that exactly the
// files that are known to be corrupt have a marker. After a failure, the next call tries again.
func (w *writer) saveMarkers(ctx context.Context) {
	for name, marker := range w.markers {
		if !w.job.isCorrupt(name) && w.store.Remove(ctx, marker) == nil {
			delete(w.markers, name)
		}
	}
	for name, size := range sizesOf(w.job.catalog()) {
		if !w.job.isCorrupt(name) || w.markers[name] != "" {
			continue
		}
		marker := w.timeline.Prefix() + archive.DamageMarker{Found: time.Now(), File: name, Size: size}.Name()
		if err := w.store.Put(ctx, marker, strings.NewReader(""), 0); err != nil {
			w.a.log.Info("cannot record that a file of the continuous backup is corrupt; will retry", zap.Error(err))
			return
		}
		w.markers[name] = marker
	}
}
