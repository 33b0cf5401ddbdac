package mvcc

import (
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// EngineStats holds the statistics of all stores of an engine. Counts are cumulative since the
// engine was created, unless a field says that it covers the open stores.
type EngineStats struct {
	// Stores is the number of open stores. Readers is the number of their open snapshots and
	// batches.
	Stores  int
	Readers int64
	// Keys is the number of live keys in the open stores. It omits keys that have not been counted
	// yet.
	Keys int64
	// Commits and Collections are the durations of Batch.Commit and of garbage collection steps.
	// CollectedRows counts the rows that those steps deleted. CollectedAt is when the last step
	// ended, or zero.
	Commits, Collections timeutil.HistogramSnapshot
	CollectedRows        uint64
	CollectedAt          time.Time
	// Puts and Deletes count the written changes. PutBytes is the total size of the puts' keys and
	// values.
	Puts, Deletes, PutBytes uint64
	// UnflushedBytes is the size of the writes in memtables. The other fields describe the block
	// cache.
	UnflushedBytes, CacheBytes, CacheHits, CacheMisses int64
	// Flushes and Compactions count Pebble's flushes and compactions in the open stores. The
	// following fields are their total durations and the sizes of the tables that they wrote.
	Flushes, Compactions         int64
	FlushTime, CompactionTime    time.Duration
	FlushedBytes, CompactedBytes uint64
}

// engineStats holds the counters that all stores update.
type engineStats struct {
	commits, collections *timeutil.Histogram
	collected            atomic.Uint64

	puts, deletes, putBytes atomic.Uint64
	// collectedAt is a Unix time in nanoseconds.
	collectedAt atomic.Int64

	flushTime, compactionTime    atomic.Int64
	flushedBytes, compactedBytes atomic.Uint64
}

// The histogram buckets match etcd's metrics for backend commits and compactions.
const (
	lowestCommit      = time.Millisecond
	commitBuckets     = 14
	lowestCollection  = time.Millisecond
	collectionBuckets = 20
)

func (s *engineStats) init() {
	s.commits = timeutil.NewHistogram(lowestCommit, commitBuckets)
	s.collections = timeutil.NewHistogram(lowestCollection, collectionBuckets)
}

// committed counts a batch that was committed.
func (s *engineStats) committed(b *Batch, began time.Time) {
	s.commits.Since(began)
	if b.puts > 0 {
		s.puts.Add(b.puts)
		s.putBytes.Add(b.bytes)
	}
	if b.deletes > 0 {
		s.deletes.Add(b.deletes)
	}
}

// collection records a garbage collection step.
func (s *engineStats) collection(rows int, began time.Time) {
	if rows == 0 {
		return
	}
	now := time.Now()
	s.collections.Observe(now.Sub(began))
	s.collected.Add(uint64(rows))
	s.collectedAt.Store(now.UnixNano())
}

// Stats returns the current statistics. It takes a few microseconds per store.
func (e *Engine) Stats() EngineStats {
	s := EngineStats{
		Commits: e.stats.commits.Snapshot(), Collections: e.stats.collections.Snapshot(), CollectedRows: e.stats.collected.Load(),
		Puts: e.stats.puts.Load(), Deletes: e.stats.deletes.Load(), PutBytes: e.stats.putBytes.Load(),
		UnflushedBytes: e.unflushed.Load(),
		FlushTime:      time.Duration(e.stats.flushTime.Load()), CompactionTime: time.Duration(e.stats.compactionTime.Load()),
		FlushedBytes: e.stats.flushedBytes.Load(), CompactedBytes: e.stats.compactedBytes.Load(),
	}
	if at := e.stats.collectedAt.Load(); at > 0 {
		s.CollectedAt = time.Unix(0, at)
	}
	for _, store := range e.stores() {
		store.addTo(&s)
	}
	return s
}

func (s *Store) addTo(sum *EngineStats) {
	g, err := s.acquire()
	if err != nil {
		return
	}
	defer g.release()
	sum.Stores++
	// Exclude the references that the store itself and this call hold.
	sum.Readers += max(g.refs.Load()-2, 0)
	keys, _ := g.counters.total()
	sum.Keys += keys
	m := g.db.Metrics()
	sum.Flushes += m.Flush.Count
	sum.Compactions += m.Compact.Count
	// All stores share the cache, so do not sum these values.
	sum.CacheBytes, sum.CacheHits, sum.CacheMisses = m.BlockCache.Size, m.BlockCache.Hits, m.BlockCache.Misses
}

// flushEnded records a flush and logs it at debug level, to help diagnose stalls. It is called
// under Pebble's locks.
func (s *Store) flushEnded(i *pebble.FlushInfo) {
	size := tablesBytes(i.Output)
	s.engine.stats.flushTime.Add(int64(i.TotalDuration))
	s.engine.stats.flushedBytes.Add(size)
	if c := s.engine.log.Check(zap.DebugLevel, "flushed memtables"); c != nil {
		c.Write(zap.String("dir", s.dir), zap.String("reason", i.Reason), zap.Int("memtables", i.Input), zap.Uint64("memtable-bytes", i.InputBytes),
			zap.Int("tables", len(i.Output)), zap.Uint64("table-bytes", size), zap.Duration("took", i.TotalDuration), zap.Error(i.Err))
	}
}

// compactionEnded is like flushEnded, for a compaction.
func (s *Store) compactionEnded(i pebble.CompactionInfo) {
	size := tablesBytes(i.Output.Tables)
	s.engine.stats.compactionTime.Add(int64(i.TotalDuration))
	s.engine.stats.compactedBytes.Add(size)
	if c := s.engine.log.Check(zap.DebugLevel, "compacted tables"); c != nil {
		read, from := 0, -1
		for _, l := range i.Input {
			read += len(l.Tables)
			if from < 0 {
				from = l.Level
			}
		}
		c.Write(zap.String("dir", s.dir), zap.String("reason", i.Reason), zap.Int("from-level", from), zap.Int("to-level", i.Output.Level),
			zap.Int("tables-read", read), zap.Int("tables", len(i.Output.Tables)),
			zap.Uint64("table-bytes", size), zap.Duration("took", i.TotalDuration), zap.Error(i.Err))
	}
}

func tablesBytes(tables []pebble.TableInfo) (sum uint64) {
	for i := range tables {
		sum += tables[i].Size
	}
	return sum
}
