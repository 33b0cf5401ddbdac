package mvcc

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs/atomicfs"
)

// Store is the multi-version state of one key range on disk. One goroutine
// writes (NewBatch, Commit, ReadSnapshot); everything else may be called from
// any goroutine at any time, also during and after Close.
type Store struct {
	engine *Engine
	dir    string
	// seed is true while Seed builds the store from its parent.
	seed atomic.Bool
	// importing is true if an Import writes the store. Imports do not maintain key counts.
	importing bool
	// current is the generation in use; nil once closed.
	current atomic.Pointer[generation]
	// spareChecks is how many more rounds of the background loop look for a spare memtable.
	spareChecks atomic.Int32
	// failed is set once; failing is closed with it.
	failed  atomic.Pointer[error]
	failing chan struct{}
	// damage is set once, when something could not be read.
	damage atomic.Pointer[error]
	// closing is closed when Close begins.
	closing   chan struct{}
	closeOnce sync.Once
	closeErr  error
	// replacing is held while the current generation is replaced or closed.
	replacing sync.Mutex
	// replaced waits for the generations that ReadSnapshot took out of use.
	replaced         sync.WaitGroup
	marker           *atomicfs.Marker
	pins             pinSet
	valueCompression valueCompression
	rewrites         blobRewrites
}

const (
	// generationMarker names the file that tells which generation is in use.
	// Where there is none it is firstGeneration.
	generationMarker = "generation"
	generationPrefix = "data-"
	firstGeneration  = generationPrefix + "0"
)

// Open opens the store in dir, and creates it if necessary. It does not scan the data, so it takes
// milliseconds regardless of the store's size.
func (e *Engine) Open(dir string) (*Store, error) {
	if s := e.takeAhead(dir); s != nil {
		return s, nil
	}
	return e.open(dir)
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
	// Clean up only now: holding the current generation's file lock proves that no other process is
	// building a generation.
	if err := s.removeOtherGenerations(name); err != nil {
		return errors.Join(err, g.close(), marker.Close())
	}
	s.marker = marker
	s.current.Store(g)
	return nil
}

// removeOtherGenerations deletes what an interrupted ReadSnapshot left behind.
func (s *Store) removeOtherGenerations(name string) error {
	names, err := s.engine.fs.List(s.dir)
	if err != nil {
		return diskError("list", err)
	}
	for _, n := range names {
		if n != name && isGeneration(n) {
			if err := s.engine.fs.RemoveAll(s.engine.fs.PathJoin(s.dir, n)); err != nil {
				return diskError("remove old generation", err)
			}
		}
	}
	return nil
}

// Close flushes the store and closes it, once the snapshots that are open have
// been closed; scans that are under way end early with ErrClosed. A store that
// has failed is closed without being flushed.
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
	})
	return s.closeErr
}

// acquire returns the current generation, kept open until it is released.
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
		s.harm(err)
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

// AppliedIndex returns the index of the last raft entry whose batch was
// committed; 0 for a new store, and for a closed one.
func (s *Store) AppliedIndex() uint64 { return s.state().applied }

// LastRevision returns the largest revision applied; 0 for a new store, and for
// a closed one.
func (s *Store) LastRevision() int64 { return s.state().last }

// CompactRevision returns the lowest revision that reads may ask for; 0 where
// there was no compaction, and for a closed store.
func (s *Store) CompactRevision() int64 { return s.state().compact }

// CollectedRevision returns the revision up to which this replica has finished garbage collection.
// It differs between replicas and is at most CompactRevision.
func (s *Store) CollectedRevision() int64 {
	if g := s.current.Load(); g != nil {
		return g.collected.Load()
	}
	return 0
}

// GetLocal returns a local record as of the last committed batch; nil where
// there is none. The caller owns the bytes.
func (s *Store) GetLocal(name []byte) ([]byte, error) {
	g, err := s.acquire()
	if err != nil {
		return nil, err
	}
	defer g.release()
	v, err := g.get(appendLocalKey(make([]byte, 0, len(name)+2), name))
	return v, diskError("read local record", err)
}

// ScanLocal calls fn with the local records whose name begins with prefix, in
// order of their names, as of the last committed batch, until fn returns an
// error, which it passes on. The bytes are valid only during the call.
func (s *Store) ScanLocal(prefix []byte, fn func(name, value []byte) error) error {
	sn := s.NewSnapshot()
	defer sn.Close()
	return sn.ScanLocal(prefix, fn)
}

// Flush makes every committed batch durable: once it has returned, a reopened
// store has at least the applied index of before the call. It costs nothing
// where nothing was written since the last one.
func (s *Store) Flush() error {
	g, err := s.acquire()
	if err != nil {
		return err
	}
	defer g.release()
	return s.flush(g)
}

func (s *Store) flush(g *generation) error { return s.flushWithin(context.Background(), g) }

// flushWithin stops waiting for the flush when ctx ends.
func (s *Store) flushWithin(ctx context.Context, g *generation) error {
	if err := s.failure(); err != nil {
		return err
	}
	writes := g.writes.Load()
	if g.flushed.Load() >= writes {
		return nil
	}
	done, err := g.db.AsyncFlush()
	if err != nil {
		return diskError("flush", err)
	}
	select {
	case <-done:
	case <-s.failing:
		// Pebble retries a failed flush forever, so done might never be closed.
		return s.failure()
	case <-ctx.Done():
		return ctx.Err()
	}
	g.raiseFlushed(writes)
	return nil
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

// notFound turns pebble's ErrNotFound into a nil value.
func notFound(err error) error {
	if errors.Is(err, pebble.ErrNotFound) {
		return nil
	}
	return err
}
