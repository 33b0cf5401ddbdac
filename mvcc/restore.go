package mvcc

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"
)

// ingestSuffix is the name suffix of the temporary directory in which sstables are built before
// Pebble ingests them.
const ingestSuffix = "-ingest"

// restoreTableBytes is the target size of the tables that are built from a replica stream.
const restoreTableBytes = 32 << 20

// ReadSnapshot durably replaces the store's state with a stream from WriteSnapshot. It builds the
// new state separately and switches to it atomically. An error, a stop or a crash before the switch
// leaves the old state. Open snapshots are not affected.
//
// Only the store's writer goroutine may call it.
func (s *Store) ReadSnapshot(r io.Reader, stop <-chan struct{}) error {
	return s.replace(func(old *generation) (*generation, error) {
		name, err := nextGeneration(old.name)
		if err != nil {
			return nil, err
		}
		g, err := s.buildGeneration(name, r, stop)
		if err != nil {
			s.discard(name)
			return nil, fmt.Errorf("mvcc: read replica stream: %w", err)
		}
		return g, nil
	})
}

// replace switches the store to the durable database that build returns.
func (s *Store) replace(build func(old *generation) (*generation, error)) error {
	s.replacing.Lock()
	defer s.replacing.Unlock()
	old := s.current.Load()
	if old == nil {
		return ErrClosed
	}
	if err := s.failure(); err != nil {
		return err
	}
	g, err := build(old)
	if err != nil {
		return err
	}
	if err := s.marker.Move(g.name); err != nil {
		// The marker file that names the current database directory may or may not have been
		// updated, so a restart could open either the old or the new state. Mark the store as
		// failed.
		err = errors.Join(diskError("move generation marker", err), g.close())
		s.fail(err)
		return err
	}
	s.current.Store(g)
	s.replaced.Add(1)
	s.retired.Store(old.name, nil)
	go func() {
		defer s.replaced.Done()
		defer s.retired.Delete(old.name)
		if err := old.close(); err != nil {
			s.engine.log.Warn("replaced state did not close cleanly", zap.String("dir", s.dir), zap.Error(err))
		}
		s.discard(old.name)
	}()
	return nil
}

// nextGeneration returns the name of the database directory that follows the given one: "data-1"
// after "data-0", and "data-7" after "data-copy-7".
func nextGeneration(name string) (string, error) {
	if index := copyIndex(name); index > 0 {
		return generationPrefix + strconv.FormatUint(index, 10), nil
	}
	n, err := strconv.ParseUint(strings.TrimPrefix(name, generationPrefix), 10, 63)
	if err != nil {
		return "", corruptf("generation name %q", name)
	}
	return generationPrefix + strconv.FormatUint(n+1, 10), nil
}

// discard removes the directory of a database (generation) that is not in use. Files that cannot be
// removed now are removed at the next start.
func (s *Store) discard(name string) {
	fs := s.engine.fs
	for _, n := range []string{name, name + ingestSuffix} {
		if err := fs.RemoveAll(fs.PathJoin(s.dir, n)); err != nil {
			s.engine.log.Warn("could not remove old state", zap.String("dir", s.dir), zap.Error(err))
		}
	}
}

// buildGeneration builds a new, durable Pebble database in the named directory, from a stream that
// WriteSnapshot wrote.
func (s *Store) buildGeneration(name string, r io.Reader, stop <-chan struct{}) (_ *generation, err error) {
	// Remove the leftovers of an earlier attempt.
	fs := s.engine.fs
	if err := fs.RemoveAll(fs.PathJoin(s.dir, name)); err != nil {
		return nil, diskError("remove partial state", err)
	}
	g, err := s.openGeneration(name)
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, g.close())
		}
	}()
	t, err := g.newTables()
	if err != nil {
		return nil, err
	}
	in := &frameReader{r: bufio.NewReaderSize(r, 2*frameBytes)}
	if err := in.header(); err != nil {
		return nil, err
	}
	large := &valueLoader{g: g, stop: stop}
	defer large.close()
	add := func(key, value []byte) error {
		if len(value) >= separatedBytes {
			return large.add(key, value)
		}
		return t.add(key, value)
	}
	for done := false; !done; {
		if err = s.proceed(stop); err == nil {
			done, err = in.frame(add)
		}
		if err != nil {
			// Call finish only to close the unfinished table. Ignore its error, and return the
			// earlier error.
			_ = t.finish()
			return nil, err
		}
	}
	if err := errors.Join(t.finish(), large.finish()); err != nil {
		return nil, err
	}
	if len(t.paths) > 0 {
		if err := g.db.Ingest(context.Background(), t.paths); err != nil {
			return nil, diskError("ingest tables", err)
		}
	}
	if err := fs.RemoveAll(t.dir); err != nil {
		return nil, diskError("remove directory", err)
	}
	if err := syncDir(fs, s.dir); err != nil {
		return nil, err
	}
	return g, g.load()
}

// tableBuilder writes sorted rows to tables.
type tableBuilder struct {
	fs    vfs.FS
	dir   string
	opts  sstable.WriterOptions
	paths []string
	w     *sstable.Writer
}

// newTables returns a builder of tables for ingestion. It first removes the leftovers of an earlier
// attempt.
func (g *generation) newTables() (*tableBuilder, error) {
	fs := g.store.engine.fs
	dir := fs.PathJoin(g.store.dir, g.name+ingestSuffix)
	if err := fs.RemoveAll(dir); err != nil {
		return nil, diskError("remove partial state", err)
	}
	if err := fs.MkdirAll(dir, 0o700); err != nil {
		return nil, diskError("make directory", err)
	}
	opts := g.store.engine.pebbleOptions(g.store).MakeWriterOptions(6, g.db.TableFormat())
	return &tableBuilder{fs: fs, dir: dir, opts: opts}, nil
}

func (t *tableBuilder) add(key, value []byte) error {
	if t.w != nil && t.w.Raw().EstimatedSize() > restoreTableBytes {
		if err := t.finish(); err != nil {
			return err
		}
	}
	if t.w == nil {
		path := t.fs.PathJoin(t.dir, strconv.Itoa(len(t.paths)))
		f, err := t.fs.Create(path, vfs.WriteCategoryUnspecified)
		if err != nil {
			return diskError("create table", err)
		}
		t.w = sstable.NewWriter(objstorageprovider.NewFileWritable(f), t.opts)
		t.paths = append(t.paths, path)
	}
	return diskError("write table", t.w.Set(key, value))
}

// finish makes the table that is being written durable.
func (t *tableBuilder) finish() error {
	if t.w == nil {
		return nil
	}
	err := t.w.Close()
	t.w = nil
	return diskError("finish table", err)
}

// valueLoader writes the rows with large values to the new database while ReadSnapshot restores a
// store. Pebble cannot ingest blob files, and large values inside a table would be read by every
// scan. These rows therefore go through memtable flushes, which move the values into blob files.
// One batch is filled while the previous one is flushed.
type valueLoader struct {
	g     *generation
	stop  <-chan struct{}
	batch *pebble.Batch
	// flushed is closed when the previous batch is durable. It is nil if there is none.
	flushed <-chan struct{}
}

// loadBatchBytes is the size of one of valueLoader's batches, and therefore about the size of each
// resulting blob file. A member may restore many replicas at a time, and each restore holds two
// batches in memory.
const loadBatchBytes = largeValueMemtableBytes

func (l *valueLoader) add(key, value []byte) error {
	if l.batch != nil && l.batch.Len()+len(key)+len(value) > loadBatchBytes {
		if err := l.flush(); err != nil {
			return err
		}
	}
	if l.batch == nil {
		size := 0
		if l.flushed != nil {
			size = loadBatchBytes + blockBytes // A stream that has filled one batch probably has more.
		}
		l.batch = l.g.db.NewBatchWithSize(size)
	}
	return l.batch.Set(key, value, nil)
}

// flush starts to flush the current batch, once the previous one is durable.
func (l *valueLoader) flush() (err error) {
	if err := l.wait(); err != nil {
		return err
	}
	defer l.close()
	if err := l.g.db.Apply(l.batch, pebble.NoSync); err != nil {
		return diskError("write large values", err)
	}
	l.flushed, err = l.g.db.AsyncFlush()
	return diskError("flush large values", err)
}

func (l *valueLoader) wait() error {
	if l.flushed == nil {
		return nil
	}
	s := l.g.store
	select {
	case <-l.flushed:
		return nil
	case <-s.failing:
		return s.failure()
	case <-s.closing:
		return ErrClosed
	case <-l.stop:
		return ErrStopped
	}
}

// finish makes all rows durable.
func (l *valueLoader) finish() error {
	if l.batch != nil {
		if err := l.flush(); err != nil {
			return err
		}
	}
	return l.wait()
}

// close drops the current batch.
func (l *valueLoader) close() {
	if l.batch != nil {
		_ = l.batch.Close() // Close only releases memory, so its error can be ignored.
		l.batch = nil
	}
}
