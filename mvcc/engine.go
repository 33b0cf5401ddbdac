package mvcc

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/diskfs"
)

// EngineOptions configures what the stores of a member share. The zero value
// is usable.
type EngineOptions struct {
	// CacheBytes is the memory for cached data blocks. The block cache is larger by MemtableBudget,
	// because memtables are charged to it. 0 means DefaultCacheBytes.
	CacheBytes int64
	// MemtableBudget is the memory, in bytes, for the unflushed writes of all stores. If it is
	// exceeded, the store with the most unflushed bytes is flushed early. 0 means
	// DefaultMemtableBudget.
	MemtableBudget int64
	// Logger receives the storage layer's log messages. nil discards them.
	Logger *zap.Logger
	// OnFailure, if set, is called once, from any goroutine, with the first error that makes a
	// store unwritable, such as a failed flush or compaction. The member must stop.
	OnFailure func(error)
	// OnDamage, if set, is called instead of OnFailure when a store is corrupt (ErrCorrupt), once
	// per store. Other stores are not affected. It may be called from any goroutine and must not
	// block. See Store.Damage.
	OnDamage func(dir string, err error)
	// DiskFull, if set, reports whether writes are waiting for disk space. It must not block.
	DiskFull func() bool
	// OnDiscard, if set, is called with the size of each file that Discard has removed.
	OnDiscard func(bytes int64)
	// OpenTables bounds the sstables that all stores together keep open; 0 means
	// DefaultOpenTables.
	OpenTables int
	// FS is the file system; nil is the operating system's.
	FS vfs.FS
	// NoBackground disables background garbage collection, key counting and enforcement of the
	// memtable budget. It is for tests that run these steps explicitly.
	NoBackground bool

	// importMemtable is set by DeferCompactions.
	importMemtable int64
	// fatal lets tests intercept the process exit that follows an unrecoverable Pebble error, such
	// as a failed manifest write.
	fatal func(msg string)
}

// Defaults of EngineOptions.
const (
	DefaultCacheBytes     = 256 << 20
	DefaultMemtableBudget = 128 << 20
	DefaultOpenTables     = 4096
)

// Engine holds what all stores of a member share: block cache, file cache,
// compaction slots, memtable budget and the background work. Its stores must be
// closed before it.
type Engine struct {
	opts      EngineOptions
	fs        *buildFS
	log       *zap.Logger
	cache     *pebble.Cache
	files     *pebble.FileCache
	scheduler *compactionSlots
	// checkpoints numbers the checkpoints that are sent to other members.
	checkpoints atomic.Uint64
	// unflushed is the sum of the stores' bytes that are in memtables.
	unflushed         atomic.Int64
	failOnce          sync.Once
	stats             engineStats
	keeper            *background
	bulk              bulkReads
	newestCacheBudget newestCacheBudget
	writeRate         writeRate
	// bulkEvents is the minimum number of events for which Events uses a scan instead of point
	// lookups.
	bulkEvents int
	// renewAfter is the number of obsolete revision index entries that a cleanup deletes one by
	// one, before it may switch to rewriting the index (sweep.go). Entries become obsolete
	// when their key range is removed from the store.
	renewAfter int
	// gcGroupKeys limits the number of keys that are garbage collected as one group.
	gcGroupKeys int

	mu struct {
		sync.Mutex
		closed bool
		stores map[*Store]struct{}
		// ahead holds the stores that OpenAhead or Seed opened and that Open has not returned yet,
		// keyed by directory.
		ahead map[string]*earlyStore
	}
	// unclosed holds the same stores as mu.stores, and also those that are still closing.
	unclosed sync.Map
	// opening tracks the goroutines of OpenAhead.
	opening sync.WaitGroup
	// inspecting keeps Open from running while Inspect has opened a store.
	inspecting sync.RWMutex
}

// NewEngine creates the shared resources and starts the background work.
func NewEngine(opts EngineOptions) (*Engine, error) {
	if opts.CacheBytes < 0 || opts.MemtableBudget < 0 {
		return nil, fmt.Errorf("mvcc: negative size: cache %d bytes, memtables %d bytes", opts.CacheBytes, opts.MemtableBudget)
	}
	if opts.CacheBytes == 0 {
		opts.CacheBytes = DefaultCacheBytes
	}
	if opts.MemtableBudget == 0 {
		opts.MemtableBudget = DefaultMemtableBudget
	}
	if opts.OpenTables == 0 {
		opts.OpenTables = DefaultOpenTables
	}
	if opts.FS == nil {
		opts.FS = vfs.Default
	}
	e := &Engine{opts: opts, fs: newBuildFS(diskfs.NewBuffered(opts.FS)), log: opts.Logger, bulkEvents: defaultBulkEvents, renewAfter: defaultRenewAfter,
		gcGroupKeys: defaultGCGroupKeys}
	if e.log == nil {
		e.log = zap.NewNop()
	}
	e.fs.valuesCorrupt = e.valuesCorrupt
	e.mu.stores = make(map[*Store]struct{})
	e.mu.ahead = make(map[string]*earlyStore)
	e.stats.init()
	e.newestCacheBudget.limit = opts.CacheBytes / cacheBudgetDivisor
	e.cache = pebble.NewCache(opts.CacheBytes + opts.MemtableBudget)
	e.files = pebble.NewFileCache(fileCacheShards, opts.OpenTables)
	if opts.OpenTables < fewTables {
		e.scheduler = newCompactionSlots(1)
		e.scheduler.neverDelay = true
	} else {
		e.scheduler = newCompactionSlots(min(maxCompactions(), 2*opts.OpenTables/fewTables))
	}
	e.keeper = newKeeper(e)
	if !opts.NoBackground {
		e.keeper.start()
	}
	return e, nil
}

// Close ends the background work and closes the stores that are still open.
func (e *Engine) Close() error {
	e.mu.Lock()
	if e.mu.closed {
		e.mu.Unlock()
		return nil
	}
	e.mu.closed = true
	e.mu.Unlock()

	e.opening.Wait()
	e.keeper.stop()
	var err error
	for _, s := range e.stores() {
		err = errors.Join(err, s.Close())
	}
	e.scheduler.close()
	e.files.Unref()
	e.cache.Unref()
	return err
}

func (e *Engine) addStore(s *Store) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.mu.closed {
		return ErrClosed
	}
	e.mu.stores[s] = struct{}{}
	e.unclosed.Store(s, nil)
	return nil
}

func (e *Engine) removeStore(s *Store) {
	e.mu.Lock()
	defer e.mu.Unlock()
	delete(e.mu.stores, s)
}

// CacheBytes returns the memory for cached data blocks, or the default if e is nil.
func (e *Engine) CacheBytes() int64 {
	if e == nil {
		return DefaultCacheBytes
	}
	return e.opts.CacheBytes
}

// OpenStores returns the number of open stores.
func (e *Engine) OpenStores() int {
	e.mu.Lock()
	defer e.mu.Unlock()
	return len(e.mu.stores)
}

// stores returns the open stores, in no particular order.
func (e *Engine) stores() []*Store {
	e.mu.Lock()
	defer e.mu.Unlock()
	all := make([]*Store, 0, len(e.mu.stores))
	for s := range e.mu.stores {
		all = append(all, s)
	}
	return all
}

// failed logs a store's failure and calls OnFailure, unless OnDamage has already reported it as
// corruption.
func (e *Engine) failed(dir string, err error) {
	e.log.Error("storage failed", zap.String("dir", dir), zap.Error(err))
	if e.opts.OnDamage != nil && errors.Is(err, ErrCorrupt) {
		return
	}
	if e.opts.OnFailure != nil {
		e.failOnce.Do(func() { e.opts.OnFailure(err) })
	}
}

// earlyStore is a store that is opened in advance of the call to Open.
type earlyStore struct {
	done  chan struct{}
	store *Store
}

// OpenAhead opens the store in dir in the background. The next Open of dir returns that store. If
// no Open follows, call Forget before removing the directory.
func (e *Engine) OpenAhead(dir string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.mu.closed || e.mu.ahead[dir] != nil {
		return
	}
	a := &earlyStore{done: make(chan struct{})}
	e.mu.ahead[dir] = a
	e.opening.Add(1)
	go func() {
		defer e.opening.Done()
		defer close(a.done)
		a.store, _ = e.open(dir) // after a failure, Open tries again and reports the error
	}()
}

// keepAhead keeps an open store for the next Open of dir.
func (e *Engine) keepAhead(dir string, s *Store) error {
	if err := e.addStore(s); err != nil {
		return errors.Join(err, s.Close())
	}
	a := &earlyStore{done: make(chan struct{}), store: s}
	close(a.done)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.mu.ahead[dir] = a
	return nil
}

// takeAhead returns the store that OpenAhead or Seed opened in dir, or nil if there is none. It
// waits until the store has finished opening, and removes it from e.mu.ahead.
func (e *Engine) takeAhead(dir string) *Store {
	e.mu.Lock()
	a := e.mu.ahead[dir]
	delete(e.mu.ahead, dir)
	e.mu.Unlock()
	if a == nil {
		return nil
	}
	<-a.done
	return a.store
}

// Forget closes the store in dir if OpenAhead or Seed opened it in advance and Open has not
// returned it yet.
func (e *Engine) Forget(dir string) error {
	if s := e.takeAhead(dir); s != nil {
		if err := s.Close(); err != nil {
			return fmt.Errorf("mvcc: close store %s: %w", dir, err)
		}
	}
	return nil
}
