package archiver

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// fileAfter is how long changes are buffered before they are stored as a log file. The file is
	// stored earlier if it reaches fileBytes.
	fileAfter = 5 * time.Second
	fileBytes = 8 << 20
	// putTimeout is how long the upload of one file is retried. After that, the writer gives up and
	// the storage is opened again.
	putTimeout = time.Minute
	// firstListTimeout limits how long a new writer delays its first log file while it waits for
	// the first listing of leases.
	firstListTimeout = 3 * progressEvery
)

// writer writes the log files and base snapshots of one timeline. It lasts for one session: from
// opening the backup storage until a failure or the end of the job.
type writer struct {
	a        *Archiver
	job      *job
	store    store.Store
	timeline archive.Timeline
	token    uint32
	// to holds the public keys that files are encrypted to, or is nil without encryption.
	to *backuptarget.Recipients
	// from is the first revision that is not stored, and upto the last one that the watch has
	// delivered.
	from, upto int64
	// began is the last revision before this writer's first log file. It never changes.
	began int64
	// resumedAt is the latest time that the stored timeline covered when this writer started.
	resumedAt time.Time
	// marker identifies this writer in the storage. startedMs is the start of the newest writer
	// that is known to be this cluster's.
	marker    archive.TimelineWriter
	startedMs int64
	// checkedCopies is when checkCopies last ran, and otherMarkers is what it found.
	checkedCopies time.Time
	otherMarkers  []string
	// standbyMarkers includes the stored markers of a standby's source and gaps.
	standbyMarkers []string
	// nextTimeline is the number that a copy of the cluster would give its timeline.
	nextTimeline atomic.Int64
	// surveyNews is signaled when another timeline may be changing.
	surveyNews chan struct{}

	// file is the file that is being filled, or nil.
	file *file
	// auth is the last state of users and roles that was stored in the backup.
	auth authEntry
	// config is the last cluster configuration that was stored in the backup. configured is the
	// time at which it was stored.
	config     configEntry
	configured time.Time
	// configBase is the newest base snapshot at the time when config was stored.
	configBase archive.Base
	// compacted is the last compaction revision that was stored in the backup.
	compacted int64
	// last is the most recently stored log file, and stored is when it was stored. heartbeat is set
	// if that file is empty and only shows that nothing has changed; the next file then replaces
	// it.
	last      archive.Log
	heartbeat bool
	stored    time.Time
	// stateMs is the time in the name of the last non-empty log file, in Unix milliseconds. It is
	// set only if that file has nothing but user, role or lease changes (a "state file"). Otherwise
	// it is 0.
	stateMs int64

	sharing sharing
	hashes  hashes
	// Only the maintain goroutine uses tenantsPruned and markers. markers maps the name of each
	// corrupt file to the name of the marker file that flags it in the storage.
	tenantsPruned time.Time
	markers       map[string]string
}

// portion is one batch of watch events, complete up to revision upto.
type portion struct {
	events []*mvccpb.Event
	upto   int64
}

// run writes the backup until ctx ends or an error occurs.
func (w *writer) run(ctx context.Context) error {
	w.upto, w.began = w.from-1, w.from-1
	// Record the starting revision right away, because the cluster retains history only for a
	// backup that has recorded its position. A base snapshot may be stored long before the first
	// log file.
	if _, err := w.a.note(ctx, w.upto, 0); err != nil {
		return fmt.Errorf("note the backup's position: %w", err)
	}
	w.a.log.Info("writing the continuous backup", zap.Stringer("line", w.timeline), zap.Int64("from", w.from))
	w.a.resumed(w.upto)
	if err := w.mark(ctx, archive.TimelineWriters(w.job.catalog().Markers)); err != nil {
		return err
	}
	w.standbyMarkers = slices.Clone(w.job.catalog().Markers)
	group, ctx := errgroup.WithContext(ctx)
	portions := make(chan portion)
	group.Go(func() error {
		return w.a.watchWhole(ctx, w.began+1, func(events []*mvccpb.Event, upto int64) error {
			select {
			case portions <- portion{events, upto}:
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	})
	group.Go(func() error { return w.log(ctx, portions) })
	group.Go(func() error { return w.makeBases(ctx) })
	group.Go(func() error { return w.hashes.run(ctx, w.a) })
	group.Go(func() error { return w.maintain(ctx) })
	return group.Wait()
}

func (w *writer) log(ctx context.Context, portions <-chan portion) error {
	tick := time.NewTicker(w.a.intervals.look)
	defer tick.Stop()
	var requested []flushRequest
	began := time.Now()
	for {
		select {
		case p := <-portions:
			if err := w.take(p); err != nil {
				return err
			}
		case r := <-w.job.flushes:
			requested = append(requested, r)
			if r.config {
				w.configured = time.Time{}
			}
		case <-tick.C:
			if err := w.markStandby(ctx); err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
		reached := func(r flushRequest) bool { return r.revision <= w.upto }
		if !slices.ContainsFunc(requested, reached) && !w.due() {
			if w.copiesDue() {
				if err := w.checkCopies(ctx); err != nil {
					return err
				}
			}
			continue
		}
		if time.Since(began) < firstListTimeout && w.precedesFirstList(ctx) {
			continue
		}
		if err := w.flush(ctx, len(requested) > 0); err != nil {
			return err
		}
		for _, r := range requested {
			if reached(r) {
				close(r.done)
			}
		}
		requested = slices.DeleteFunc(requested, reached)
	}
}

// precedesFirstList reports whether the next log file must wait for this job's first listing of all
// leases. The file must wait while it would end before the revision of that listing, unless the
// file has reached its maximum size.
//
// The member that wrote the backup before may have stopped without storing its last lease changes.
// A file without the new listing would make later points in time restorable, but with the wrong
// leases.
func (w *writer) precedesFirstList(ctx context.Context) bool {
	j := &w.job.leases
	if j.firstRevision() == 0 {
		j.observe(ctx, w.a)
	}
	first := j.firstRevision()
	return (first == 0 || first > w.upto) && (w.file == nil || w.file.w.Size() < fileBytes)
}

// take appends a batch of events to the current file.
func (w *writer) take(p portion) error {
	for _, e := range p.events {
		c := changeOf(e)
		if c.Revision < w.from {
			continue
		}
		if err := w.open(); err != nil {
			return err
		}
		if c.Lease != 0 {
			w.file.leases[c.Lease] = true
		}
		if err := w.file.w.Change(c); err != nil {
			return err
		}
	}
	w.upto = max(w.upto, p.upto)
	return nil
}

func changeOf(e *mvccpb.Event) *kvdpb.ArchiveChange {
	c := &kvdpb.ArchiveChange{Revision: e.Kv.ModRevision, Key: e.Kv.Key}
	if e.Type == mvccpb.Event_DELETE {
		c.Deleted = true
		return c
	}
	c.Value, c.CreateRevision, c.Version, c.Lease = e.Kv.Value, e.Kv.CreateRevision, e.Kv.Version, e.Kv.Lease
	return c
}

// due reports whether a log file should be stored now. A new writer's first file is due at once, to
// test the storage.
func (w *writer) due() bool {
	if w.file != nil {
		return w.file.w.Size() >= fileBytes || time.Since(w.file.opened) >= fileAfter
	}
	return w.heartbeatDue() ||
		time.Since(w.stored) >= fileAfter && (w.upto >= w.from || w.observed() || len(w.configsDue(w.a.until(w.upto), false)) > 0)
}

// flush writes all buffered changes to one log file, and returns once the file is stored. A
// heartbeat that was not requested may be shared instead (idle.go).
func (w *writer) flush(ctx context.Context, requested bool) error {
	if err := w.open(); err != nil {
		return err
	}
	f := w.file
	if err := w.finish(ctx, f); err != nil {
		return err
	}
	if err := w.checkHistory(); err != nil {
		return err
	}
	if err := w.markStandby(ctx); err != nil {
		return err
	}
	if !requested && w.mayShare(f) {
		if shared, err := w.shareHeartbeat(ctx, f); shared || err != nil {
			return err
		}
	}
	if err := w.checkCopies(ctx); err != nil {
		return err
	}
	if err := w.noteProgress(ctx, f.log); err != nil {
		return err
	}
	if err := w.put(ctx, w.timeline.Prefix()+f.log.Name(), f.content); err != nil {
		return err
	}
	w.record(func(v *inventory) {
		v.files = v.files.With([]archive.Log{f.log}, nil)
		if f.state {
			v.stateFiles[f.log.Name()] = true
		}
	})
	w.a.stored(f.log)
	w.storedOwn(f.log)
	if w.heartbeat {
		if err := w.store.Remove(ctx, w.timeline.Prefix()+w.last.Name()); err != nil {
			w.a.log.Info("cannot remove a replaced file of the continuous backup", zap.Error(err))
		}
	}
	w.last, w.heartbeat = f.log, f.log.Empty() && !f.state
	if f.state {
		w.stateMs = f.log.Time.UnixMilli()
	} else if !w.heartbeat {
		w.stateMs = 0
	}
	if f.lastAuth.auth != nil {
		w.auth = f.lastAuth
	}
	if f.config.config != nil {
		w.config, w.configured, w.configBase = f.config, time.Now(), f.configBase
	}
	w.compacted = f.compacted
	w.job.leases.stored(f.lastLease)
	w.from, w.file, w.stored = f.log.To+1, nil, time.Now()
	w.hashes.reach(f.log.To)
	return nil
}

// noteProgress records in the cluster state that log file l is about to be stored. That matters
// even if the file is empty, for two reasons. First, success proves that the cluster had quorum at
// the file's timestamp. Second, the call updates the time of the last Raft log write. After a
// crash, the cluster uses that time as the timestamp of its last revisions.
func (w *writer) noteProgress(ctx context.Context, l archive.Log) error {
	if _, err := w.a.note(ctx, w.from-1, l.To); err != nil {
		return fmt.Errorf("note the backup's progress: %w", err)
	}
	return nil
}

// put stores a file, retrying with backoff for up to putTimeout.
func (w *writer) put(ctx context.Context, name string, content []byte) error {
	began := time.Now()
	for delay := timeutil.NewBackoff(retryFirst, retryMax); ; {
		err := w.store.Put(ctx, name, bytes.NewReader(content), int64(len(content)))
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		err = fmt.Errorf("store a log file: %w", err)
		w.a.failed(err)
		if time.Since(began) > putTimeout {
			return err
		}
		w.a.log.Info("cannot store a file of the continuous backup; will retry", zap.Error(err))
		if !delay.Wait(ctx) {
			return ctx.Err()
		}
	}
}

// hashEvery is the minimum interval between two hashes of the cluster's data.
const hashEvery = time.Minute

// hashPace makes hashes rarer in a large cluster, because each one reads all keys.
var hashPace = pressure.Pace{Idle: 0.002, MinRest: hashEvery}

// hashes collects hashes of the cluster's data, computed by the cluster at revisions where log
// files end. They are stored in the backup, so that verification can find errors that file
// checksums cannot.
type hashes struct {
	mu struct {
		sync.Mutex
		reached int64
		told    []*kvdpb.ArchiveHash
	}
}

// reach records the revision at which the newest log file ends. The next hash of the cluster's data
// is computed at that revision.
func (h *hashes) reach(revision int64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.reached = revision
}

// take returns the hashes to include in the next log file.
func (h *hashes) take() []*kvdpb.ArchiveHash {
	h.mu.Lock()
	defer h.mu.Unlock()
	told := h.mu.told
	h.mu.told = nil
	return told
}

func (h *hashes) run(ctx context.Context, a *Archiver) error {
	var last int64
	for delay := hashEvery; timeutil.Sleep(ctx, delay); {
		h.mu.Lock()
		revision := h.mu.reached
		h.mu.Unlock()
		if revision == last {
			continue
		}
		began := time.Now()
		sum, err := a.cfg.Hash(ctx, revision)
		delay = hashPace.Rest(time.Since(began))
		if err != nil {
			a.log.Debug("no hash of the state goes with the continuous backup", zap.Int64("revision", revision), zap.Error(err))
			continue
		}
		last = revision
		h.mu.Lock()
		h.mu.told = append(h.mu.told, &kvdpb.ArchiveHash{Revision: revision, Sum: sum})
		h.mu.Unlock()
	}
	return ctx.Err()
}
