package archiver

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/seal"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/internal/backoff"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// fileAfter is how long changes wait to be stored, and fileBytes the size at which they are
	// stored earlier.
	fileAfter = 5 * time.Second
	fileBytes = 8 << 20
	// putTimeout is how long a file is retried before the session ends and the storage is opened
	// again.
	putTimeout = time.Minute
	// firstListTimeout limits how long a session's first file waits for the first list of leases.
	firstListTimeout = 3 * progressEvery
)

// writer writes the log and the bases of one timeline, for one session.
type writer struct {
	a     *Archiver
	job   *job
	store store.Store
	line  archive.Line
	token uint32
	// to holds the public keys that files are encrypted to, or is nil without encryption.
	to *seal.Recipients
	// from is the first revision that is not stored, and upto the last one that the watch has
	// delivered.
	from, upto int64
	// began is the revision after which this session's log starts. It never changes.
	began int64
	// resumedAt is the last time that the timeline covered when the session began.
	resumedAt time.Time
	// claimed is set once the cluster has noted the backup id and the timeline.
	claimed bool

	// file is the file that is being filled, or nil.
	file *file
	// auth is the last auth entry that is stored.
	auth authEntry
	// config is the configuration that was stored last, and configured is when.
	config     configEntry
	configured time.Time
	// configBase is the newest base snapshot at the time when config was stored.
	configBase archive.Base
	// last is the most recently stored file, and stored is when it was stored. If it is a
	// heartbeat, the next file replaces it.
	last      archive.Log
	heartbeat bool
	stored    time.Time
	// stateMs is the time in the name of the last file other than a heartbeat, if that was a state
	// file.
	stateMs int64

	hashes hashes
	// tenantsPruned and markers belong to the goroutine of maintain. markers maps the names of
	// corrupt files to those of their stored markers.
	tenantsPruned time.Time
	markers       map[string]string
}

// portion is one batch of watch events, complete up to revision upto.
type portion struct {
	events []*mvccpb.Event
	upto   int64
}

// run writes until ctx ends or something goes wrong.
func (w *writer) run(ctx context.Context) error {
	w.upto, w.began = w.from-1, w.from-1
	// The cluster keeps history only for a backup that has noted its position. A base may be stored
	// long before the first log file.
	if _, err := w.a.cfg.Note(ctx, w.upto, 0); err != nil {
		return fmt.Errorf("note the backup's position: %w", err)
	}
	w.a.log.Info("writing the continuous backup", zap.Stringer("line", w.line), zap.Int64("from", w.from))
	w.a.update(func(p *progress) { p.stored = w.upto })
	group, ctx := errgroup.WithContext(ctx)
	portions := make(chan portion)
	group.Go(func() error {
		return w.a.cfg.Watch(ctx, w.began+1, func(events []*mvccpb.Event, upto int64) error {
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
	tick := time.NewTicker(w.a.pace.look)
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
		case <-ctx.Done():
			return ctx.Err()
		}
		reached := func(r flushRequest) bool { return r.revision <= w.upto }
		if !slices.ContainsFunc(requested, reached) && !w.due() {
			continue
		}
		if time.Since(began) < firstListTimeout && w.precedesFirstList(ctx) {
			continue
		}
		if err := w.flush(ctx); err != nil {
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

// precedesFirstList reports whether a file would end before the job's first list of leases. It
// would then extend the restorable time without the lease changes that the previous writer has not
// stored. A full file cannot wait.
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

// due reports whether a file should be stored now. The first file of a session is due at once, to
// test the storage.
func (w *writer) due() bool {
	if w.file != nil {
		return w.file.w.Size() >= fileBytes || time.Since(w.file.opened) >= fileAfter
	}
	idle := time.Since(w.stored)
	return idle >= w.a.pace.heartbeat || idle >= fileAfter && (w.upto >= w.from || w.observed() || len(w.configsDue(w.a.until(w.upto), false)) > 0)
}

// flush stores everything that waits, and returns once it is stored.
func (w *writer) flush(ctx context.Context) error {
	if err := w.a.awaitQuorum(ctx); err != nil {
		return err
	}
	if err := w.open(); err != nil {
		return err
	}
	f := w.file
	if err := w.finish(ctx, f); err != nil {
		return err
	}
	if err := cmp.Or(w.checkHistory(), w.claimLate(ctx)); err != nil {
		return err
	}
	// This is needed for a heartbeat too. It shows that the cluster had quorum at the file's time,
	// and writes to the raft log, whose last write dates the revisions before a crash.
	if _, err := w.a.cfg.Note(ctx, w.from-1, f.log.To); err != nil {
		return fmt.Errorf("note the backup's progress: %w", err)
	}
	if err := w.put(ctx, w.line.Prefix()+f.log.Name(), f.content); err != nil {
		return err
	}
	w.record(func(v *inventory) {
		v.files = v.files.With([]archive.Log{f.log}, nil)
		if f.state {
			v.stateFiles[f.log.Name()] = true
		}
	})
	w.a.stored(f.log)
	if w.heartbeat {
		if err := w.store.Remove(ctx, w.line.Prefix()+w.last.Name()); err != nil {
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
	w.job.leases.stored(f.lastLease)
	w.from, w.file, w.stored = f.log.To+1, nil, time.Now()
	w.hashes.reach(f.log.To)
	return nil
}

// put stores a file, retrying with backoff for up to putTimeout.
func (w *writer) put(ctx context.Context, name string, content []byte) error {
	began := time.Now()
	for delay := backoff.New(retryFirst, retryMax); ; {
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
