package mvcc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// Store is the multi-version state of one key range on disk. Only one goroutine may write
// (NewBatch, Commit, ReadSnapshot). All other methods may be called from any goroutine, even during
// and after Close.
type Store struct {
	engine *Engine
	dir    string
	// seed is true while [Engine.Seed] builds this store from the parent shard's store, during a
	// split.
	seed atomic.Bool
	// importing is true if an Import writes the store. Imports do not maintain key counts.
	importing bool
	// importMemtable is the memtable size of such a store, in bytes.
	importMemtable uint64
	// current is the Pebble database in use, with its in-memory state. It is nil once the store is
	// closed.
	current atomic.Pointer[generation]
	// spareChecks counts down the background loop's checks of this store after a flush. Each check
	// looks for a flushed memtable that Pebble keeps for reuse, in order to free it.
	spareChecks atomic.Int32
	// failed holds the store's first permanent error. failing is closed when it is set.
	failed  atomic.Pointer[error]
	failing chan struct{}
	// damage holds the first corruption error.
	damage atomic.Pointer[error]
	// closing is closed when Close begins.
	closing   chan struct{}
	closeOnce sync.Once
	closeErr  error
	// replacing is held while the store's Pebble database (s.current) is replaced or closed.
	replacing sync.Mutex
	// replaced tracks the old databases that ReadSnapshot has replaced and that are still being
	// closed.
	replaced sync.WaitGroup
	// retired is the set of their directory names.
	retired          sync.Map
	copies           storeCopies
	marker           *atomicfs.Marker
	pins             pinSet
	openFiles        openFiles
	valueCompression valueCompression
	medium           mediumValues
	rewrites         blobRewrites
}

const (
	// generationMarker is the name of the marker file that names the directory of the store's
	// current database (generation). Without that file, the directory is firstGeneration.
	generationMarker = "generation"
	generationPrefix = "data-"
	firstGeneration  = generationPrefix + "0"
)

// Open opens the store in dir, and creates it if necessary. It does not scan the data, so it takes
// milliseconds regardless of the store's size.
func (e *Engine) Open(dir string) (*Store, error) {
	e.inspecting.RLock()
	defer e.inspecting.RUnlock()
	if s := e.takeAhead(dir); s != nil {
		return s, nil
	}
	return e.open(dir)
}

// Inspect calls fn with the existing store in dir, whether or not a replica has it open. fn must
// only read the store, and should return soon, because calls of Open may wait for it.
func (e *Engine) Inspect(dir string, fn func(*Store) error) error {
	e.inspecting.Lock()
	defer e.inspecting.Unlock()
	for _, s := range e.stores() {
		if s.dir == dir {
			return fn(s)
		}
	}
	if exists, err := e.exists(dir); err != nil || !exists {
		return diskError("inspect "+dir, cmp.Or(err, os.ErrNotExist))
	}
	s, err := e.open(dir)
	if err != nil {
		return err
	}
	return errors.Join(fn(s), s.Close())
}

func (e *Engine) open(dir string) (*Store, error) {
	s, err := e.openUnregistered(dir)
	if err != nil {
		return nil, err
	}
	return e.register(s)
}

// register registers an open store with the engine. If that fails, it closes the store.
func (e *Engine) register(s *Store) (*Store, error) {
	if err := e.addStore(s); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

// openUnregistered opens a store without registering it with the engine.
func (e *Engine) openUnregistered(dir string) (*Store, error) {
	s := e.newStore(dir)
	if err := s.open(); err != nil {
		return nil, fmt.Errorf("mvcc: open store %s: %w", dir, err)
	}
	return s, nil
}

func (e *Engine) newStore(dir string) *Store {
	return &Store{engine: e, dir: dir, failing: make(chan struct{}), closing: make(chan struct{})}
}

func (s *Store) open() error {
	fs := s.engine.fs
	if err := makeDirs(fs, s.dir); err != nil {
		return err
	}
	marker, name, err := atomicfs.LocateMarker(fs, s.dir, generationMarker)
	if err != nil {
		return diskError("locate generation", err)
	}
	marked := name != ""
	if !marked {
		name = firstGeneration
	}
	if err := s.checkGeneration(name, marked); err != nil {
		return errors.Join(err, marker.Close())
	}
	g, err := s.openGeneration(name)
	if err != nil {
		return errors.Join(err, marker.Close())
	}
	// Remove other database directories only now. Holding the file lock of the current database
	// proves that no other process is building one.
	if err := s.removeOtherGenerations(g); err != nil {
		return errors.Join(err, g.close(), marker.Close())
	}
	s.marker = marker
	s.current.Store(g)
	return nil
}

// removeOtherGenerations deletes all database directories of the store except that of g, and
// except newer copies, which Raft may still install. An interrupted copy leaves them behind.
func (s *Store) removeOtherGenerations(g *generation) error {
	names, err := s.engine.fs.List(s.dir)
	if err != nil {
		return diskError("list", err)
	}
	for _, n := range names {
		if n != g.name && isGeneration(n) && copyIndex(n) <= g.published.Load().applied {
			if err := s.engine.fs.RemoveAll(s.engine.fs.PathJoin(s.dir, n)); err != nil {
				return diskError("remove old generation", err)
			}
		}
	}
	return nil
}

// Close waits until all open snapshots are closed, and then flushes and closes the store. Running
// scans end early with ErrClosed. A failed store is closed without a flush.
func (s *Store) Close() error {
	s.closeOnce.Do(func() {
		close(s.closing)
		s.pins.close()
		s.replacing.Lock()
		defer s.replacing.Unlock()
		if g := s.current.Load(); g != nil && s.failure() == nil {
			s.closeErr = errors.Join(g.saveCounts(), s.flush(g))
		}
		s.engine.removeStore(s)
		if g := s.current.Swap(nil); g != nil {
			s.closeErr = errors.Join(s.closeErr, g.close())
		}
		s.replaced.Wait()
		if s.marker != nil {
			s.closeErr = errors.Join(s.closeErr, s.marker.Close())
		}
		s.engine.unclosed.Delete(s)
		if errors.Is(s.failure(), errDiscarded) {
			s.closeErr = nil // nothing had to be saved
		}
	})
	return s.closeErr
}

// acquire returns the store's current database (generation), and keeps it open until the caller
// calls release.
func (s *Store) acquire() (*generation, error) {
	for {
		g := s.current.Load()
		if g == nil {
			return nil, ErrClosed
		}
		if g.acquire() {
			return g, nil
		}
	}
}

// fail marks the store as failed, so that it rejects all further writes.
func (s *Store) fail(err error) {
	if errors.Is(err, ErrCorrupt) {
		s.reportCorruption(err)
	}
	if err != nil && s.failed.CompareAndSwap(nil, &err) {
		close(s.failing)
		s.engine.failed(s.dir, err)
	}
}

// failure returns the error that the store failed with, or nil.
func (s *Store) failure() error {
	if p := s.failed.Load(); p != nil {
		return *p
	}
	return nil
}

// state returns the store's progress record, or the zero value if the store is closed.
func (s *Store) state() meta {
	if g := s.current.Load(); g != nil {
		return *g.published.Load()
	}
	return meta{}
}

// AppliedIndex returns the index of the last Raft entry whose batch was committed. It is 0 for a
// new or closed store.
func (s *Store) AppliedIndex() uint64 { return s.state().applied }

// LastRevision returns the highest applied revision. It is 0 for a new or closed store.
func (s *Store) LastRevision() int64 { return s.state().last }

// CompactRevision returns the lowest readable revision. It is 0 if the store was never compacted or
// is closed.
func (s *Store) CompactRevision() int64 { return s.state().compact }

// CollectedRevision returns the revision up to which this replica has finished garbage collection.
// It differs between replicas and is at most CompactRevision.
func (s *Store) CollectedRevision() int64 {
	if g := s.current.Load(); g != nil {
		return g.collected.Load()
	}
	return 0
}

// GetLocal returns a local record as of the last committed batch, or nil if it does not exist. The
// caller owns the bytes.
func (s *Store) GetLocal(name []byte) ([]byte, error) {
	g, err := s.acquire()
	if err != nil {
		return nil, err
	}
	defer g.release()
	v, err := g.get(appendLocalKey(make([]byte, 0, len(name)+2), name))
	return v, diskError("read local record", err)
}

// ScanLocal calls fn with the local records whose names begin with prefix, in order, as of the last
// committed batch. An error from fn ends the scan and is returned. The bytes are valid only during
// the call.
func (s *Store) ScanLocal(prefix []byte, fn func(name, value []byte) error) error {
	sn := s.NewSnapshot()
	defer sn.Close()
	return sn.ScanLocal(prefix, fn)
}

// Flush makes every committed batch durable. After it returns, a reopened store has at least the
// applied index that it had before the call. Flush is free if nothing was written since the last
// flush.
func (s *Store) Flush() error {
	g, err := s.acquire()
	if err != nil {
		return err
	}
	defer g.release()
	return s.flush(g)
}

func (s *Store) flush(g *generation) error { return s.flushWithin(context.Background(), g) }

// flushWithin is like flush, but stops waiting for the flush to finish when ctx ends.
func (s *Store) flushWithin(ctx context.Context, g *generation) error {
	wait, err := s.startFlush(g)
	if err != nil {
		return err
	}
	return wait(ctx)
}

// startFlush starts to flush the batches that have been committed. Later batches go to a new
// memtable. The returned function waits for the flush, and does not need g to be acquired.
func (s *Store) startFlush(g *generation) (wait func(context.Context) error, err error) {
	if err := s.failure(); err != nil {
		return nil, err
	}
	writes := g.writes.Load()
	if g.flushed.Load() >= writes {
		return func(context.Context) error { return nil }, nil
	}
	done, err := g.db.AsyncFlush()
	if err != nil {
		return nil, diskError("flush", err)
	}
	return func(ctx context.Context) error {
		select {
		case <-done:
		case <-s.failing:
			// Pebble retries a failed flush forever, so done might never be closed.
			return s.failure()
		case <-ctx.Done():
			return ctx.Err()
		}
		syncutil.RaiseAtomic(&g.flushed, writes)
		return nil
	}, nil
}

// isOpen returns ErrClosed once Close has been called. Long reads poll it.
func (s *Store) isOpen() error {
	select {
	case <-s.closing:
		return ErrClosed
	default:
		return nil
	}
}

// notFound returns nil if err is pebble.ErrNotFound, and otherwise returns err.
func notFound(err error) error {
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	return err
}
