package logstore

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/lni/dragonboat/v4/raftio"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/diskfs"
	"github.com/kvd-io/kvd/internal/pebbleutil"
	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/timeutil"
	_ "github.com/kvd-io/kvd/multiraft/inside/elsewhere/home"
	"github.com/kvd-io/kvd/multiraft/lineage"
	"github.com/kvd-io/kvd/multiraft/removal"
	"github.com/kvd-io/kvd/version"
)

const (
	// formatVersion is the Pebble format version of the store. Raising it is an upgrade that cannot
	// be rolled back.
	formatVersion = pebble.FormatValueSeparation

	// MemtableBytes is the default memtable size. A memtable occupies its full size once that much
	// has been written, even if the entries are deleted soon afterward. The size is therefore kept
	// small: just large enough to amortize the cost of creating an sstable and a write-ahead log
	// file for each memtable.
	MemtableBytes = 8 << 20

	// memtables limits the number of unflushed memtables, and thus of write-ahead log files.
	memtables  = 8
	blockBytes = 16 << 20
	slowDisk   = 2 * time.Second
	// deletedAfter is how long Pebble may wait after a range deletion of log entries before it
	// flushes the memtable. The flush lets Pebble free the disk space of those entries.
	deletedAfter = 10 * time.Second
	// spareLifetime is how long a flushed memtable is kept for reuse. Reuse matters if memtables
	// fill up in less than this time, because the page faults of newly allocated memtables would
	// then cost noticeable CPU. In the Go heap it is always kept, because freeing it saves nothing.
	spareLifetime = 500 * time.Millisecond
)

// FS is a file system to keep the store in.
type FS = vfs.FS

// Format is the version of the key and value layout.
const Format = 1

// Name identifies this log store implementation. Dragonboat records it, together with Format, in
// its flag file.
const Name = "kvd-logstore"

// Options say how to open a Store.
type Options struct {
	// Dir is the store's directory. WALDir, if set, holds its write-ahead log.
	Dir, WALDir string
	// Used is set if the store has been opened before. If the store is then missing, Open reports
	// data loss.
	Used bool
	// NoSync disables syncing. Writes survive a process crash, but not a machine crash.
	NoSync bool
	// Level returns the data directory's compatibility level. Nil means level 0.
	Level func() version.Level
	// Lineage is the table that detects rolled-back Raft logs. If it is not nil, Open loads it, and
	// the store keeps it up to date. It must be nil with NoSync.
	Lineage *lineage.Table
	// Busy is called when a write stall begins or ends, from one of the store's goroutines.
	Busy   func(bool)
	Logger *zap.Logger
	// Fatal is called with the reason when the process must exit because its in-memory state no
	// longer matches the disk.
	Fatal func(error)
	// MemtableBytes is the memtable size. Zero means the package constant MemtableBytes.
	MemtableBytes int64
	// OpenTables limits the number of sstables that are kept open. Zero means Pebble's default.
	OpenTables int
	// FS is the file system of the store. Nil means the operating system's file system.
	FS FS
}

// Store implements raftio.ILogDB. It is safe for concurrent use.
type Store struct {
	opts  Options
	db    *pebble.DB
	cache *pebble.Cache
	busy  *busyNotifier
	// writes is a histogram of the durations of synced Pebble commits.
	writes *timeutil.Histogram
	delay  pressure.DiskDelay
	// commits tracks the Pebble batch commits that are in progress, so that a stalled disk can be
	// detected.
	commits timeutil.Progress
	syncer  syncer
	// watch is the handle of Pebble's disk health checks. Closing it stops those checks.
	watch    io.Closer
	ledger   *ledger
	lineage  *lineageWriter
	failStop *failStopFS
	// quickest is the shortest commit duration seen so far, in nanoseconds. It estimates how long a
	// sync takes.
	quickest atomic.Int64
	// flushed is when the last flush ended, or nil before the first.
	flushed atomic.Pointer[time.Time]

	// spool stores large Raft commands in separate files outside Pebble (see large_commands.go).
	//
	// The lock s.gate keeps those files from being freed while they are in use. It is read-locked
	// while log entries are read or changed.
	//
	// Writes to the spool read-lock s.filing. Store.tidy and Store.vacate lock it before s.gate.
	// Otherwise they would block all small writes while they wait for s.gate behind a large write.
	// The lock order is s.filing, s.gate, and then all other locks.
	//
	// The flag s.unsure is set after a failed write. The replicas' in-memory lists of large
	// commands may then differ from the disk.
	spool  *spool
	filing sync.RWMutex
	gate   sync.RWMutex
	unsure atomic.Bool

	mu struct {
		sync.RWMutex
		replicas map[raftio.NodeInfo]*replica
	}
	// unsaved is the total size of all replicas' log entries that no snapshot covers, in bytes.
	unsaved atomic.Int64
}

var _ raftio.ILogDB = (*Store)(nil)

// replica caches what the store knows about one replica.
type replica struct {
	id raftio.NodeInfo
	// term and change are the results of Position.
	term, change atomic.Uint64

	mu struct {
		sync.Mutex
		record     record
		synced     synced
		background background
		removal    removal.Pending
		// The flag stored is set if the replica's state record exists on disk. The flag dirty is
		// set if the cached record is newer than the record on disk.
		stored, dirty bool
		// snapshot is the index of the newest snapshot. removed is the index below which entries
		// have been deleted since the store was opened.
		snapshot, removed uint64
		// unsaved is the size, in bytes, of the entries that were written to the log after the
		// newest snapshot.
		unsaved int64
		terms   terms
		// filed lists the entries whose commands are in separate command files (the spool), in
		// index order.
		filed []filed
	}
}

// Open opens or creates the store. If files are missing or corrupt, the error wraps ErrLost or
// ErrCorrupt, and no data has been discarded.
func Open(opts Options) (*Store, error) {
	if opts.Logger == nil {
		opts.Logger = zap.NewNop()
	}
	if opts.MemtableBytes == 0 {
		opts.MemtableBytes = MemtableBytes
	}
	s := &Store{opts: opts, cache: pebble.NewCache(memtables*opts.MemtableBytes + blockBytes), busy: newBusyNotifier(opts.Busy),
		writes: timeutil.NewHistogram(lowestWrite, writeBuckets)}
	s.syncer.s = s
	s.mu.replicas = make(map[raftio.NodeInfo]*replica)
	if s.opts.FS == nil {
		s.opts.FS = vfs.Default
	}
	var err error
	if s.ledger, err = s.inspect(); err != nil {
		s.busy.close()
		s.cache.Unref()
		return nil, err
	}
	s.opts.FS, s.watch = vfs.WithDiskHealthChecks(s.opts.FS, slowDisk, nil, func(i vfs.DiskSlowInfo) {
		s.opts.Logger.Warn("the disk of the raft log is slow", zap.Stringer("operation", i.OpType), zap.Duration("since", i.Duration))
	})
	s.opts.FS = &notingFS{FS: diskfs.NewBuffered(s.opts.FS), ledger: s.ledger, lazy: opts.NoSync}
	s.failStop = &failStopFS{FS: s.opts.FS}
	o := s.pebbleOptions()
	if opts.OpenTables > 0 {
		o.FileCache = pebble.NewFileCache(1, opts.OpenTables)
		// Release this function's reference to the file cache. Pebble takes its own reference when
		// it opens the database.
		defer o.FileCache.Unref()
	}
	db, err := pebble.Open(opts.Dir, o)
	if err != nil {
		if pebble.IsCorruptionError(err) {
			err = fmt.Errorf("%w: %w", ErrCorrupt, err)
		}
		_ = s.watch.Close()
		_ = s.ledger.file.Close()
		s.busy.close()
		s.cache.Unref()
		return nil, fmt.Errorf("logstore: opening %s: %w", opts.Dir, err)
	}
	s.db = db
	if err := s.openLineage(); err != nil {
		return nil, errors.Join(err, s.close())
	}
	if err := s.openFiled(cmp.Or(opts.WALDir, opts.Dir)); err != nil {
		return nil, errors.Join(err, s.lineage.close(), s.close())
	}
	stop := func(err error) { pressure.ExitProcess(s.opts.Logger, s.opts.Fatal, err) }
	s.failStop.stop.Store(&stop)
	return s, nil
}

func (s *Store) pebbleOptions() *pebble.Options {
	o := &pebble.Options{
		Cache:                       s.cache,
		FS:                          s.failStop,
		WALDir:                      s.opts.WALDir,
		FormatMajorVersion:          formatVersion,
		MemTableSize:                uint64(s.opts.MemtableBytes),
		MemTableStopWritesThreshold: memtables,
		// Compact rarely and late, because log entries are written once and soon removed by a range
		// deletion. An sstable that a range deletion covers is dropped without being rewritten.
		// Pebble starts to compact when level 0 has L0CompactionThreshold/2 sstables. By then, most
		// of their entries have been deleted.
		L0CompactionThreshold: 32,
		L0StopWritesThreshold: 128,
		// Free the space of deleted entries even if no further writes trigger a flush.
		FlushDelayDeleteRange:      deletedAfter,
		LBaseMaxBytes:              1 << 30,
		CompactionConcurrencyRange: func() (int, int) { return 1, 1 },
		// Write dirty pages back in small steps, so that the sync of one entry does not wait for
		// megabytes of other data.
		WALBytesPerSync: 512 << 10,
		BytesPerSync:    1 << 20,
		Logger:          &pebbleLogger{s},
		EventListener: &pebble.EventListener{
			BackgroundError: func(err error) { s.opts.Logger.Error("raft log store", zap.Error(err)) },
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				s.fatal(fmt.Errorf("%w: %s: %w", ErrCorrupt, i.Path, i.Details))
			},
			FlushEnd:        func(pebble.FlushInfo) { now := time.Now(); s.flushed.Store(&now) },
			WriteStallBegin: func(pebble.WriteStallBeginInfo) { s.busy.set(true) },
			WriteStallEnd:   func() { s.busy.set(false) },
		},
	}
	o.Experimental.ReadSamplingMultiplier = -1
	// Use a compaction scheduler that does not poll. Pebble's default scheduler polls ten times per
	// second. That is unnecessary here: only one compaction runs at a time, so the next one can be
	// scheduled when the current one ends.
	o.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	// Turn off Pebble's check for missing write-ahead log directories, because that directory may
	// be moved. Store.inspect verifies instead that no file is missing.
	o.Unsafe.AllowMissingWALDirs = true
	for i := range o.Levels {
		o.Levels[i].BlockSize = 32 << 10
		o.Levels[i].Compression = func() *sstable.CompressionProfile { return block.NoCompression }
	}
	return o
}

func (s *Store) fatal(err error) {
	s.opts.Logger.Error("raft log store failed; exiting", zap.Error(err))
	if s.opts.Fatal != nil {
		s.opts.Fatal(err)
	}
}

// Name implements raftio.ILogDB.
func (s *Store) Name() string { return Name }

// BinaryFormat implements raftio.ILogDB.
func (s *Store) BinaryFormat() uint32 { return Format }

// Close implements raftio.ILogDB. It first writes the state that is only in memory, such as the
// latest commit indexes.
func (s *Store) Close() error {
	s.syncer.running.Wait()
	return errors.Join(s.lineage.close(), s.writeDirty(), s.spool.close(), s.close())
}

func (s *Store) close() (err error) {
	s.failStop.stop.Store(nil)
	if err = s.db.Close(); err != nil {
		err = fmt.Errorf("logstore: closing: %w", err)
	}
	_ = s.watch.Close()
	_ = s.ledger.file.Close()
	s.busy.close()
	s.cache.Unref()
	return err
}

func (s *Store) writeDirty() error {
	b := s.db.NewBatch()
	defer b.Close()
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, r := range s.mu.replicas {
		r.mu.Lock()
		if r.mu.dirty {
			r.putRecordLocked(b)
		}
		r.mu.Unlock()
	}
	if b.Empty() {
		return nil
	}
	return s.commit(b)
}

// Metrics returns the metrics of the underlying store.
func (s *Store) Metrics() *pebble.Metrics { return s.db.Metrics() }

// commit returns once the batch is synced or, with Options.NoSync, written to the operating system.
// It always passes pebble.Sync, because Pebble would otherwise buffer the batch in memory.
func (s *Store) commit(b *pebble.Batch) error { return s.commitSince(b, time.Now()) }

// commitSince is like commit, but measures the write's latency from the given start time.
func (s *Store) commitSince(b *pebble.Batch, began time.Time) error {
	defer s.noteWrite(began)
	s.commits.Begin()
	defer s.commits.End()
	if err := b.Commit(pebble.Sync); err != nil {
		return fmt.Errorf("logstore: writing: %w", err)
	}
	if took, least := int64(time.Since(began)), s.quickest.Load(); took < least || least == 0 {
		s.quickest.Store(took)
	}
	if flushed := s.flushed.Load(); !pebbleutil.InHeap && flushed != nil && began.Sub(*flushed) >= spareLifetime {
		pebbleutil.FreeSpareMemtable(s.db)
	}
	return nil
}

// syncLog syncs all earlier writes. It returns a Pebble sequence number that is higher than those
// of the writes. The lineage table, which detects rolled-back logs, records that number as the
// log's synced position. If the store has no lineage table, syncLog returns 0.
func (s *Store) syncLog() (position uint64, err error) {
	if s.lineage == nil {
		return 0, s.Probe()
	}
	return takePosition(s.db, s.commit)
}

// replica returns the cached state of a replica, reading it from disk the first time.
func (s *Store) replica(id raftio.NodeInfo) (*replica, error) {
	if r := s.cached(id); r != nil {
		return r, nil
	}
	r := &replica{id: id}
	err := s.get(replicaKey(kindState, id), func(b []byte) (err error) {
		r.mu.stored = true
		r.mu.record, err = decodeRecord(b)
		return err
	})
	if err != nil && !errors.Is(err, pebble.ErrNotFound) {
		return nil, err
	}
	snapshot, err := s.readSnapshot(id)
	if err != nil {
		return nil, err
	}
	r.term.Store(r.mu.record.term)
	r.mu.snapshot = snapshot.Index
	r.mu.background.membership = max(r.mu.record.last, snapshot.Index)
	r.noteSyncedLocked()
	s.loadRemoval(r)
	if r.mu.unsaved, err = s.measure(r); err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if first := s.mu.replicas[id]; first != nil {
		return first, nil
	}
	s.mu.replicas[id] = r
	s.unsaved.Add(r.mu.unsaved)
	return r, nil
}

// putRecordLocked adds the replica's record to a batch.
func (r *replica) putRecordLocked(b *pebble.Batch) {
	op := b.SetDeferred(replicaKeyLen, stateLen)
	putReplicaKey(op.Key, kindState, r.id)
	putRecord(op.Value, r.mu.record)
	// Finish fails only for indexed batches.
	_ = op.Finish()
	r.mu.stored, r.mu.dirty = true, false
}

// get reads one value; the bytes are valid during the call of f only.
func (s *Store) get(key []byte, f func([]byte) error) error {
	b, closer, err := s.db.Get(key)
	if err != nil {
		if errors.Is(err, pebble.ErrNotFound) {
			return err
		}
		return fmt.Errorf("logstore: reading: %w", err)
	}
	err = f(b)
	if cerr := closer.Close(); err == nil && cerr != nil {
		err = fmt.Errorf("logstore: reading: %w", cerr)
	}
	return err
}

// scan visits the keys in [lower, upper) until f returns false.
func (s *Store) scan(lower, upper []byte, f func(key, value []byte) (bool, error)) (err error) {
	it, err := s.db.NewIter(&pebble.IterOptions{LowerBound: lower, UpperBound: upper})
	if err != nil {
		return fmt.Errorf("logstore: reading: %w", err)
	}
	defer func() {
		if cerr := it.Close(); err == nil && cerr != nil {
			err = fmt.Errorf("logstore: reading: %w", cerr)
		}
	}()
	for ok := it.First(); ok; ok = it.Next() {
		value, err := it.ValueAndErr()
		if err != nil {
			return fmt.Errorf("logstore: reading: %w", err)
		}
		if more, err := f(it.Key(), value); err != nil || !more {
			return err
		}
	}
	return nil
}

// pebbleLogger forwards Pebble's log messages to the store's logger.
type pebbleLogger struct{ s *Store }

func (l *pebbleLogger) Infof(format string, args ...any) {
	if ce := l.s.opts.Logger.Check(zap.DebugLevel, ""); ce != nil {
		ce.Message = fmt.Sprintf(format, args...)
		ce.Write()
	}
}

func (l *pebbleLogger) Errorf(format string, args ...any) {
	l.s.opts.Logger.Warn(fmt.Sprintf(format, args...))
}

// Fatalf exits the process, because Pebble requires that it does not return.
func (l *pebbleLogger) Fatalf(format string, args ...any) {
	pressure.ExitProcess(l.s.opts.Logger, l.s.opts.Fatal, fmt.Errorf("logstore: "+format, args...))
}

// Flush writes the memtables to tables and starts a new write-ahead log. Afterward, the store no
// longer needs the earlier *.log files.
func (s *Store) Flush() error { return s.db.Flush() }
