package archiver

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/backup/etcdfile"
	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/internal/timeutil"
)

// baseEvery is the interval between base snapshots, which are full copies of the store.
const baseEvery = 24 * time.Hour

var errAlone = errors.New("the cluster has no quorum, so the snapshot could be incomplete")

// makeBases stores a base snapshot once a day, and whenever the newest logged revision cannot be
// restored from the existing files.
func (w *writer) makeBases(ctx context.Context) error {
	for retry := timeutil.NewBackoff(2*retryFirst, maxBaseRetry); ; {
		var err error
		if w.baseDue() {
			err = w.makeBase(ctx)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		delay := w.a.intervals.survey
		if err == nil {
			retry.Reset()
			if bases := w.job.usable().Bases; len(bases) > 0 {
				delay = min(delay, max(baseEvery-time.Since(bases[len(bases)-1].Time), retryFirst))
			}
		} else {
			w.a.log.Warn("cannot store a snapshot in the continuous backup; will retry", zap.Error(err))
			err = fmt.Errorf("cannot store a snapshot: %w", err)
			delay = retry.Next()
		}
		w.a.based(err)
		select {
		case <-time.After(delay):
		case <-w.job.baseNews:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// maxBaseRetry is the longest pause between attempts to store a base snapshot. Each attempt reads
// the whole store.
const maxBaseRetry = 2 * time.Minute

func (w *writer) baseDue() bool {
	c := w.job.usable()
	if w.a.baseWanted() > 0 || len(c.Bases) == 0 || c.Newest() < max(w.job.catalog().Last(), w.began) {
		return true
	}
	w.job.mu.Lock()
	defer w.job.mu.Unlock()
	// Use the absolute age, so that a wall clock that was set back does not postpone the next base
	// snapshot.
	return !w.job.stateLostAt.IsZero() || time.Since(c.Bases[len(c.Bases)-1].Time).Abs() >= baseEvery
}

// makeBase takes a base snapshot and stores it. The backup log was started earlier, so it has all
// changes after the snapshot.
//
// A snapshot does not contain the cluster's configuration, but a restore from the snapshot needs
// it. makeBase therefore first writes the configuration to a log file, and writes it again if it
// changes while the snapshot is taken. It cannot rely on a copy in an earlier log file, because the
// snapshot may be taken precisely because that file is corrupt.
func (w *writer) makeBase(ctx context.Context) error {
	config := w.a.configs.observe(w.a.cfg.Configuration)
	if !w.job.storeLog(ctx, flushRequest{config: true}) {
		return ctx.Err()
	}
	if w.a.cfg.AwaitBase != nil {
		done, err := w.a.cfg.AwaitBase(ctx)
		if err != nil {
			return err
		}
		defer done()
	}
	began, requests := time.Now(), w.a.baseWanted()
	f, err := w.a.snapshot(ctx)
	if err != nil {
		return err
	}
	defer func() {
		if err := f.Close(); err != nil {
			w.a.log.Warn("could not remove a temporary snapshot", zap.Error(err))
		}
	}()
	if f.Alone {
		return errAlone
	}
	if w.a.configs.observe(w.a.cfg.Configuration) != config && !w.job.storeLog(ctx, flushRequest{}) {
		return ctx.Err()
	}
	if err := w.checkHistory(); err != nil {
		return err
	}
	b := archive.Base{Revision: f.Revision, Time: nameTime(began), Run: w.token, Sealed: w.to != nil}
	if _, err := w.a.note(ctx, 0, b.Revision); err != nil {
		return fmt.Errorf("note the snapshot: %w", err)
	}
	if b.Size, err = w.storeBase(ctx, b.Name(), f); err != nil {
		return err
	}
	w.job.leases.restart()
	w.record(func(v *inventory) {
		v.files = v.files.With(nil, []archive.Base{b})
		if !v.stateLostAt.After(began) {
			v.stateLostAt = time.Time{}
		}
	})
	w.a.update(func(p *progress) { p.baseRequests -= requests })
	w.a.log.Info("the continuous backup stored a new base snapshot", zap.Int64("revision", b.Revision), zap.Int64("bytes", b.Size))
	return nil
}

// storeBase streams a snapshot to the storage, and returns the file's size.
func (w *writer) storeBase(ctx context.Context, name string, f *Snapshot) (size int64, err error) {
	if f.scan != nil {
		err = w.stream(ctx, name, -1, func(ctx context.Context, out io.Writer) (err error) {
			size, err = writeCompressed(ctx, f.scan, w.to, out)
			return err
		})
		return size, err
	}
	size = f.Size + sha256.Size
	if w.to != nil {
		if size, err = w.to.Size(size); err != nil {
			return 0, err
		}
	}
	return size, w.stream(ctx, name, size, func(ctx context.Context, out io.Writer) error { return w.writeBase(ctx, f, out) })
}

// stream stores the output of write as a file. The file appears only if write succeeds.
func (w *writer) stream(ctx context.Context, name string, size int64, write func(context.Context, io.Writer) error) error {
	var writing sync.WaitGroup
	defer writing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	r, out := io.Pipe()
	// Unblock write if Put hangs, or returns without reading everything.
	context.AfterFunc(ctx, func() { r.CloseWithError(ctx.Err()) })
	writing.Go(func() {
		err := write(ctx, out)
		if err != nil {
			err = fmt.Errorf("read the store: %w", err) // a bare io.EOF would complete the file
		}
		out.CloseWithError(err)
	})
	content := &baseContent{Reader: r, estimate: max(w.a.newestBase().Size, w.job.attemptedBytes.Load())}
	err := w.store.Put(ctx, w.timeline.Prefix()+name, content, size)
	w.job.attemptedBytes.Store(0)
	if err != nil {
		w.job.attemptedBytes.Store(max(content.estimate, content.read.Load()))
	}
	return err
}

// baseContent is the content of a base snapshot. Its size is estimated from the previous snapshot
// or the last failed attempt, so a storage that needs equal parts rejects it at most once.
type baseContent struct {
	io.Reader
	estimate int64
	read     atomic.Int64
}

var _ store.Estimated = (*baseContent)(nil)

// EstimatedSize implements store.Estimated.
func (c *baseContent) EstimatedSize() int64 { return c.estimate }

// Read implements io.Reader.
func (c *baseContent) Read(b []byte) (int, error) {
	n, err := c.Reader.Read(b)
	c.read.Add(int64(n))
	return n, err
}

// writeBase writes a snapshot followed by its checksum. It encrypts both if encryption keys are
// configured.
func (w *writer) writeBase(ctx context.Context, f *Snapshot, out io.Writer) error {
	if w.to != nil {
		sealed, err := w.to.Writer(out)
		if err != nil {
			return err
		}
		return errors.Join(writePlain(ctx, f, sealed), sealed.Close())
	}
	return writePlain(ctx, f, out)
}

func writePlain(ctx context.Context, f *Snapshot, out io.Writer) error {
	sum := sha256.New()
	err := f.WriteTo(ctx, io.MultiWriter(out, sum))
	if err == nil {
		_, err = out.Write(sum.Sum(nil))
	}
	return err
}

const (
	// smallStoreBytes is the size up to which a base snapshot has etcd's format by default. Such a
	// store is sorted in memory, so little would be gained by a format that etcdutl cannot read.
	// rowBytes is what a row counts in addition to its key and value.
	smallStoreBytes = 4 << 20
	rowBytes        = 100
)

var errLargeStore = errors.New("the store is too large for a snapshot in memory")

// snapshot takes a base snapshot in the format that the setting backup-format selects.
func (a *Archiver) snapshot(ctx context.Context) (*Snapshot, error) {
	switch a.settings().GetBackupFormat() {
	case "etcd":
		return a.cfg.Save(ctx)
	case "prefer-etcd":
		f, err := a.cfg.Save(ctx)
		if !diskutil.IsDiskFull(err) {
			return f, err
		}
		a.log.Warn("a base snapshot in etcd's format does not fit on this member's disk; using the compressed format, " +
			"which etcdutl cannot read. Add disk space, or set backup-format to compressed")
	case "":
		if err := a.checkSmall(ctx); err == nil {
			return a.cfg.Save(ctx)
		} else if !errors.Is(err, errLargeStore) {
			return nil, err
		}
	}
	scan, err := a.cfg.Scan(ctx)
	if err != nil {
		return nil, err
	}
	return &Snapshot{Revision: scan.Revision, Alone: scan.Alone, scan: scan, Close: func() error {
		scan.Close()
		return nil
	}}, nil
}

// checkSmall reads the start of the store, and returns errLargeStore after smallStoreBytes.
func (a *Archiver) checkSmall(ctx context.Context) error {
	scan, err := a.cfg.Scan(ctx)
	if err != nil {
		return err
	}
	defer scan.Close()
	size := 0
	return scan.Read(ctx, func(_ uint64, _ etcdfile.Revision, kv *etcdfile.KeyValue) error {
		if size += len(kv.Key) + len(kv.Value) + rowBytes; size > smallStoreBytes {
			return errLargeStore
		}
		return nil
	}, func(etcdfile.Lease) error { return nil })
}

// writeCompressed streams a compressed base snapshot, and returns its size.
func writeCompressed(ctx context.Context, scan *backup.Scan, to *backuptarget.Recipients, out io.Writer) (int64, error) {
	w, err := archive.NewBaseWriter(out, to)
	if err != nil {
		return 0, err
	}
	if err := scan.Read(ctx, w.Row, w.Lease); err != nil {
		return 0, err
	}
	return w.Finish(scan.Revision, scan.Contents)
}
