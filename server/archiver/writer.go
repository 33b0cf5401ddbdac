package archiver

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/backup/archive/seal"
	"github.com/kvd-io/kvd/backup/archive/store"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// fileAfter is how long changes wait to be stored, fileBytes how many are at most.
	fileAfter = 5 * time.Second
	fileBytes = 8 << 20
	// markAfter is how often a store that nobody writes to is said to be as it was.
	markAfter = time.Minute
	// patience is how long a file is tried to be stored until everything begins anew, with a
	// storage that is opened again.
	patience = time.Minute
)

// writer writes the log of one line, and its bases.
type writer struct {
	a     *Archiver
	store store.Store
	line  archive.Line
	token uint32
	// to are those who can read it; nil for everybody.
	to *seal.Recipients
	// from is the first revision that is not stored.
	from int64
	// based: the log goes on behind a base without a gap. Used by the goroutine that makes bases.
	based bool

	// file is the one that is filled; nil while there is none.
	file   *file
	upto   int64
	leases leaseBook
	auth   authBook
	// marked is the last file without changes, which the next one replaces.
	marked archive.Log
	stored time.Time
	// noted is what the cluster was told last.
	noted [2]int64

	catalog struct {
		sync.Mutex
		archive.Catalog
	}
	hashes hashes
}

// portion is what a watch has delivered.
type portion struct {
	events []*mvccpb.Event
	upto   int64
}

// run writes until ctx ends or something goes wrong.
func (w *writer) run(ctx context.Context) error {
	w.upto, w.stored = w.from-1, time.Now()
	w.a.log.Info("writing the continuous backup", zap.Stringer("line", w.line), zap.Int64("from", w.from), zap.Bool("based", w.based))
	w.a.stored(w.from-1, time.Now())
	group, ctx := errgroup.WithContext(ctx)
	portions := make(chan portion)
	group.Go(func() error {
		return w.a.cfg.Watch(ctx, w.from, func(events []*mvccpb.Event, upto int64) error {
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
	group.Go(func() error { return w.tidy(ctx) })
	return group.Wait()
}

func (w *writer) log(ctx context.Context, portions <-chan portion) error {
	tick := time.NewTicker(lookEvery)
	defer tick.Stop()
	for {
		select {
		case p := <-portions:
			if err := w.take(p); err != nil {
				return err
			}
		case <-tick.C:
		case <-ctx.Done():
			return ctx.Err()
		}
		if !w.due() {
			continue
		}
		if err := w.flush(ctx); err != nil {
			return err
		}
	}
}

// take takes in changes.
func (w *writer) take(p portion) error {
	for _, e := range p.events {
		c := changeOf(e)
		if c.Revision < w.from {
			continue
		}
		if err := w.open(); err != nil {
			return err
		}
		w.leases.saw(c.Lease)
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

// due tells whether a file is to be stored now.
func (w *writer) due() bool {
	switch {
	case w.file != nil:
		return w.file.w.Size() >= fileBytes || time.Since(w.file.opened) >= fileAfter
	case w.upto >= w.from: // revisions that changed nothing
		return time.Since(w.stored) >= fileAfter
	}
	return time.Since(w.stored) >= markAfter
}

// flush stores what there is, and does not return before.
func (w *writer) flush(ctx context.Context) error {
	if err := w.open(); err != nil {
		return err
	}
	f := w.file
	l, content, err := w.finish(ctx, f)
	if err != nil {
		return err
	}
	if err := w.note(ctx, w.from-1, l.To); err != nil {
		return err
	}
	if err := w.put(ctx, w.line.Prefix()+l.Name(), content); err != nil {
		return err
	}
	w.a.stored(l.To, f.opened)
	if w.marked.Run != 0 {
		if err := w.store.Remove(ctx, w.line.Prefix()+w.marked.Name()); err != nil {
			w.a.log.Info("a file of the continuous backup that was replaced could not be removed", zap.Error(err))
		}
	}
	if w.marked = (archive.Log{}); l.Empty() {
		w.marked = l
	}
	w.from, w.file, w.stored = l.To+1, nil, time.Now()
	w.hashes.reach(l.To)
	return nil
}

// note tells the cluster what is stored and what is about to be, before it is.
func (w *writer) note(ctx context.Context, stored, storing int64) error {
	now := [2]int64{stored, storing}
	if now == w.noted {
		return nil
	}
	if _, err := w.a.cfg.Note(ctx, stored, storing); err != nil {
		return fmt.Errorf("note how far the backup is: %w", err)
	}
	w.noted = now
	return nil
}

// put tries to store a file until that succeeds, or has taken too long.
func (w *writer) put(ctx context.Context, name string, content []byte) error {
	began := time.Now()
	for delay := retryFirst; ; delay = min(2*delay, retryMost) {
		err := w.store.Put(ctx, name, bytes.NewReader(content), int64(len(content)))
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		err = fmt.Errorf("store a file of the log: %w", err)
		w.a.failed(err)
		if time.Since(began) > patience {
			return err
		}
		w.a.log.Info("the storage of the continuous backup does not take a file; it is tried again", zap.Error(err))
		if !pause.For(ctx, delay) {
			return ctx.Err()
		}
	}
}
