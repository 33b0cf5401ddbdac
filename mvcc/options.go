package mvcc

import (
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/sstable/block"
	"go.uber.org/zap"
)

const (
	// formatVersion is stamped into every store. Raising it is a one-way
	// upgrade of stores on disk.
	formatVersion = pebble.FormatValueSeparation

	// memtableBytes is what a memtable grows to where there are few stores. A busy one flushes
	// seldom then, and little of what a write passes on the way to its place is out of the
	// processor's caches; leastMemtableBytes is that where there are very many.
	memtableBytes      = 8 << 20
	leastMemtableBytes = 512 << 10
	// largeValueMemtableBytes is the minimum for a store with large values. Each flush creates a
	// blob file, and compactions rewrite all values once there are too many such files. Flushes of
	// 512 KiB make a put of 15 KB several times as expensive (BenchmarkGrow).
	largeValueMemtableBytes = 4 << 20
	blockBytes              = 16 << 10
	// tableBytes is the size of a small table with the values that belong to it: each one more
	// costs some system calls and a sync or two.
	tableBytes = 8 << 20
	// largeValueTableBytes replaces it below the base level of a store that is mostly large values.
	// Pebble keeps a record in memory for each blob file that a table refers to. With small tables
	// and random keys, that is nearly one record per value.
	largeValueTableBytes = 64 << 20
	// Such a store has at least largeValueFactor times as many bytes in blob files as in tables.
	largeValueFactor = largeValueTableBytes / tableBytes
	// indexBlockBytes is large enough for nearly every table to have one index
	// block, so that a lookup searches one instead of two.
	indexBlockBytes = 256 << 10
	bloomBits       = 10

	// fewTables is how many tables a member must be able to keep open for more than one compaction
	// at a time, and for rests between them. A compaction holds all tables open that it reads, some
	// of them twice, and during a rest the splits of a moment pile up dozens of small ones.
	fewTables       = 256
	fileCacheShards = 4

	// Level 0 may be compacted once a key lies in half as many tables; when it is, pace decides. It
	// stops writes only when far behind, because a stalled apply costs more than a few more tables
	// to look into.
	l0CompactAt = 8
	l0StopAt    = 64
)

// maxCompactions is how many compactions run at a time over all stores of a member.
func maxCompactions() int { return max(2, runtime.GOMAXPROCS(0)/4) }

// memtableBytes is what memtables of a store may grow to. Pebble makes each larger than the last,
// and takes their room from the cache: a hundred that may become as large as a single one would
// leave nothing for blocks.
func (e *Engine) memtableBytes() uint64 {
	share := e.opts.MemtableBudget / 4 / int64(e.OpenStores()+1)
	return uint64(min(max(share, leastMemtableBytes), memtableBytes))
}

// memtableBytesOf is memtableBytes for the database in dir, which is about to be opened. Databases
// with large values get more, as long as the memtables fit in the budget when they are half full.
func (e *Engine) memtableBytesOf(dir string) uint64 {
	size := e.memtableBytes()
	if size >= largeValueMemtableBytes || int64(e.OpenStores()+1)*largeValueMemtableBytes/2 > e.opts.MemtableBudget {
		return size
	}
	names, _ := e.fs.List(dir) // a new database has no directory, and Open reports other errors
	if slices.ContainsFunc(names, func(name string) bool { return strings.HasSuffix(name, valuesSuffix) }) {
		return largeValueMemtableBytes
	}
	return size
}

// deepTableBytes returns the minimum size of the tables below the base level, for the database in
// dir, whose share of blob files is blobBytes.
func (e *Engine) deepTableBytes(dir string, blobBytes int64) int64 {
	if blobBytes < tableBytes {
		return tableBytes
	}
	if tables := chargesIn(e.fs, dir, tableSuffix); blobBytes < largeValueFactor*(tables.private+tables.shared) {
		return tableBytes
	}
	return largeValueTableBytes
}

// pebbleOptions returns the options of one database of a store.
func (e *Engine) pebbleOptions(s *Store) *pebble.Options {
	slots := e.scheduler.forDB()
	o := &pebble.Options{
		Cache:                       e.cache,
		FileCache:                   e.files,
		FS:                          e.fs,
		Comparer:                    Comparer,
		KeySchema:                   keySchema.Name,
		KeySchemas:                  sstable.MakeKeySchemas(&keySchema),
		FormatMajorVersion:          formatVersion,
		DisableWAL:                  true,
		MemTableSize:                e.memtableBytes(),
		MemTableStopWritesThreshold: 6,
		L0CompactionThreshold:       l0CompactAt,
		L0StopWritesThreshold:       l0StopAt,
		LBaseMaxBytes:               64 << 20,
		FlushSplitBytes:             tableBytes,
		TargetFileSizes:             [...]int64{tableBytes, tableBytes, tableBytes, 2 * tableBytes, 4 * tableBytes, 8 * tableBytes, 16 * tableBytes},
		CompactionConcurrencyRange:  func() (int, int) { return 1, maxCompactions() },
		BlockPropertyCollectors:     []func() pebble.BlockPropertyCollector{newRevisionCollector},
		Logger:                      &pebbleLogger{dir: s.dir, log: e.log, fatal: e.opts.fatal},
		EventListener: &pebble.EventListener{
			BackgroundError: s.backgroundError,
			FlushEnd: func(i pebble.FlushInfo) {
				slots.flushed()
				s.spareChecks.Store(spareRounds)
				s.flushEnded(&i)
				// Other errors of a flush are told as those of background work are.
				if err := diskError("flush", i.Err); errors.Is(err, ErrCorrupt) {
					s.fail(err)
				}
			},
			CompactionEnd:      s.compactionEnded,
			BlobFileRewriteEnd: s.blobRewriteEnded,
			DataCorruption: func(i pebble.DataCorruptionInfo) {
				s.harm(fmt.Errorf("%w: %s: %w", ErrCorrupt, i.Path, i.Details))
			},
		},
	}
	o.Experimental.CompactionScheduler = slots
	o.Experimental.EnableColumnarBlocks = func() bool { return true }
	o.Experimental.ReadSamplingMultiplier = -1
	for i := range o.Levels {
		o.Levels[i].BlockSize = blockBytes
		o.Levels[i].IndexBlockSize = indexBlockBytes
		o.Levels[i].FilterPolicy = bloom.FilterPolicy(bloomBits)
		o.Levels[i].FilterType = pebble.TableFilter
		o.Levels[i].Compression = func() *sstable.CompressionProfile { return block.FastestCompression }
	}
	// The rows of level 0 are written anew soon, the values that are separated there are not.
	o.Levels[0].Compression = s.packing.profile
	o.Experimental.ValueSeparationPolicy = func() pebble.ValueSeparationPolicy { return s.separation(slots.valueBytes.Load()) }
	return o
}

// pebbleLogger passes pebble's messages on.
type pebbleLogger struct {
	dir   string
	log   *zap.Logger
	fatal func(string)
}

// Infof implements pebble.Logger.
func (l *pebbleLogger) Infof(format string, args ...any) {
	if c := l.log.Check(zap.DebugLevel, "pebble"); c != nil {
		c.Write(zap.String("dir", l.dir), zap.String("message", fmt.Sprintf(format, args...)))
	}
}

// Errorf implements pebble.Logger.
func (l *pebbleLogger) Errorf(format string, args ...any) {
	l.log.Warn("pebble", zap.String("dir", l.dir), zap.String("message", fmt.Sprintf(format, args...)))
}

// Fatalf implements pebble.Logger. Pebble relies on it not to return: what it
// holds in memory no longer agrees with the disk.
func (l *pebbleLogger) Fatalf(format string, args ...any) {
	msg := fmt.Sprintf(format, args...)
	if l.fatal != nil {
		l.fatal(msg)
	}
	l.log.Fatal("unrecoverable pebble error", zap.String("dir", l.dir), zap.String("message", msg))
}
