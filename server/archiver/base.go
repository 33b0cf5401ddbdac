package archiver

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/internal/pause"
)

// baseEvery is how old the newest base may be.
const baseEvery = 24 * time.Hour

var errAlone = errors.New("no majority answers, so a snapshot may lack something")

// makeBases makes a base where there is none from which the log leads on, and then one each day.
func (w *writer) makeBases(ctx context.Context) error {
	for delay := retryFirst; ; {
		if w.baseDue() {
			err := w.makeBase(ctx)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if err != nil {
				w.a.log.Warn("the continuous backup could not make a base; it is tried again", zap.Error(err))
				w.a.baseFailed(fmt.Errorf("make a base: %w", err))
				delay = min(2*delay, retryMost)
			} else {
				delay = markAfter
			}
		}
		if !pause.For(ctx, delay) {
			return ctx.Err()
		}
	}
}

func (w *writer) baseDue() bool {
	w.catalog.Lock()
	defer w.catalog.Unlock()
	n := len(w.catalog.Bases)
	if !w.based || n == 0 {
		return true
	}
	// A clock that was set back must not put off the next base.
	return time.Since(w.catalog.Bases[n-1].Time).Abs() >= baseEvery
}

// makeBase stores a snapshot. The log was begun before, so it leads on from there.
func (w *writer) makeBase(ctx context.Context) error {
	f, err := w.a.cfg.Save(ctx)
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
	b := archive.Base{Revision: f.Revision, Time: w.a.born(f.Revision), Run: w.token, Size: f.Size + sha256.Size, Sealed: w.to != nil}
	if b.Sealed {
		if b.Size, err = w.to.Size(b.Size); err != nil {
			return err
		}
	}
	if _, err := w.a.cfg.Note(ctx, 0, b.Revision); err != nil {
		return fmt.Errorf("note the base: %w", err)
	}
	if err := w.storeBase(ctx, b, f); err != nil {
		return err
	}
	w.based = true
	w.catalog.Lock()
	w.catalog.Bases = append(w.catalog.Bases, b)
	w.a.based(&w.catalog.Catalog)
	w.catalog.Unlock()
	w.a.log.Info("the continuous backup has a new base", zap.Int64("revision", b.Revision), zap.Int64("bytes", b.Size))
	return nil
}

func (w *writer) storeBase(ctx context.Context, b archive.Base, f *Snapshot) error {
	r, out := io.Pipe()
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		out.CloseWithError(w.writeBase(ctx, f, out))
	}()
	err := w.store.Put(ctx, w.line.Prefix()+b.Name(), r, b.Size)
	// Whoever writes is not left behind, whatever the storage did.
	r.CloseWithError(errors.Join(err, io.ErrClosedPipe))
	<-sent
	return err
}

// writeBase writes a snapshot with its checksum, encrypted if that is wanted.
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
