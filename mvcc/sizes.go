package mvcc

import (
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Sizes reports how large a store is.
type Sizes struct {
	// DiskBytes is the size of the store's files, without the temporary copies that a compaction
	// makes. While the store shares blob files with other stores, only its own values count.
	// LiveBytes is the size of the store's rows: compressed for rows on disk, and uncompressed for
	// rows in memtables. It includes deleted rows whose space has not been reclaimed yet.
	DiskBytes, LiveBytes int64
	// Keys is the number of live keys, including internal ones. While KeysExact is false it is a
	// lower bound, and the keys are being counted in the background.
	Keys      int64
	KeysExact bool
}

// Sizes returns the store's sizes, or zeros if it is closed. It takes a few microseconds.
func (s *Store) Sizes() Sizes {
	g, err := s.acquire()
	if err != nil {
		return Sizes{}
	}
	defer g.release()
	return g.sizes(g.db.Metrics())
}

func (g *generation) sizes(m *pebble.Metrics) Sizes {
	// Pebble's Local.LiveSize omits the blob files that existed when the database was opened, and
	// underflows once those files are deleted. Subtracting it from the total and adding
	// BlobFiles.LiveSize gives the correct size in both cases.
	disk := m.DiskSpaceUsage() - m.BlobFiles.Local.LiveSize + m.BlobFiles.LiveSize
	tables, blobs := &m.Table.Local, &m.BlobFiles.Local
	transient := uint64(m.Compact.InProgressBytes) + tables.ObsoleteSize + tables.ZombieSize + blobs.ObsoleteSize + blobs.ZombieSize
	z := Sizes{DiskBytes: int64(disk - transient)}
	references := referencedBytes(m)
	z.LiveBytes = g.unflushed.Load() + tablesSize(m) + references
	if g.garbage.sharing.Load() != nil {
		z.DiskBytes -= int64(m.BlobFiles.LiveSize) - references
	}
	z.Keys, z.KeysExact = g.counters.total()
	return z
}

// referencedBytes returns the disk space of the large values that a database's tables refer to.
func referencedBytes(m *pebble.Metrics) int64 {
	var references uint64
	for i := range m.Levels {
		references += m.Levels[i].EstimatedReferencesSize
	}
	if references == 0 {
		// Pebble computes the sums only when its set of files changes, so a new copy has none.
		references = uint64(float64(m.BlobFiles.LiveSize) * (1 - blobGarbage(m)))
	}
	// Cap the sum, because it can be too high. When Pebble cuts a key range out of a table (an
	// excise), each remaining part of the table is credited with all of the table's blob
	// references.
	return int64(min(references, m.BlobFiles.LiveSize, m.BlobFiles.ReferencedValueSize))
}

// tablesSize returns the size of a database's tables, without blob files.
func tablesSize(m *pebble.Metrics) (size int64) {
	for i := range m.Levels {
		size += m.Levels[i].TablesSize
	}
	return size
}

// SizesWithin is like Sizes, but counts only the bytes of the given span, which is the shard's own
// key range. During a split or merge, and until the space is reclaimed, a store also holds rows of
// another shard. The other shard's store already counts those rows.
//
// Pass true for splitting if a split has left such rows in the store and they have not been dropped
// yet. While the store holds another shard's rows, DiskBytes and LiveBytes are estimates, which
// take up to a few milliseconds to compute. Keys is the same as in Sizes.
func (s *Store) SizesWithin(own keyspace.Span, splitting bool) Sizes {
	g, err := s.acquire()
	if err != nil {
		return Sizes{}
	}
	defer g.release()
	// Find out whether the store still holds data of another shard. A removed key range first waits
	// for the cleanup of its index entries (g.sweeps), and then for its disk space to be reclaimed
	// (g.garbage). Check the two states in that order, and before reading the sizes, so that a
	// range that changes state concurrently is not missed.
	sharesIndex := splitting || len(g.sweeps.list()) > 0 || g.staged.Load() != nil
	shares := sharesIndex || g.garbage.drops.Load() > 0 || g.published.Load().drops > 0 && !g.garbage.examined.Load()
	m := g.db.Metrics()
	z := g.sizes(m)
	if own = own.Intersect(keyspace.All()); !shares || own.Empty() {
		return z
	}
	// On a read error, keep the larger estimate. The error is reported elsewhere.
	if size, err := g.ownBytes(m, own, sharesIndex); err == nil {
		z.LiveBytes = min(z.LiveBytes, size)
		z.DiskBytes = z.LiveBytes
	}
	return z
}

// ownBytes estimates the size of a span's rows, and of the indexes and records that go with them.
func (g *generation) ownBytes(m *pebble.Metrics, own keyspace.Span, sharesIndex bool) (int64, error) {
	size, err := g.rowBytes(m, appendPrefix(nil, own.Start), appendPrefix(nil, own.End))
	if err != nil {
		return 0, err
	}
	levels, err := g.db.SSTables(pebble.WithKeyRangeFilter([]byte{indexPrefix, terminator}, []byte{rowsEnd, terminator}),
		pebble.WithApproximateSpanBytes())
	var indexes int64
	for _, tables := range levels {
		for i := range tables {
			indexes += int64(tables[i].ApproximateSpanBytes)
		}
	}
	if staged := g.staged.Load(); staged != nil && err == nil {
		// A merge is copying another shard's keys (staged.span) into this store, along with their
		// index entries. The other shard's store already counts those entries. So scale the index
		// size down to the fraction of the rows that are this store's own.
		var copied uint64
		copied, err = g.db.EstimateDiskUsage(appendPrefix(nil, staged.span.Start), appendPrefix(nil, staged.span.End))
		indexes = int64(float64(indexes) * float64(size) / float64(size+int64(copied)+1))
	} else if sharesIndex {
		// After a split, both stores have the index entries of both spans, so count half of them.
		indexes /= 2
	}
	return size + indexes, err
}

// maxMeasuredRows and maxMeasuredBytes limit how much rowBytes reads to measure a range row by row.
// For a larger range, it uses Pebble's estimate.
const maxMeasuredRows, maxMeasuredBytes = 16 << 10, 2 << 20

// rowSet identifies the set of rows in the range [lower, upper). It is used to remember that the
// range has too many rows to measure one by one. Besides the bounds, it holds the progress of
// garbage collection and the number of key range removals. While those are unchanged, no row has
// been removed, so the range still has too many rows.
type rowSet struct {
	lower, upper       string
	collected, touched int64
	drops              uint64
}

// rowBytes estimates the size of the rows in [lower, upper). If the range has few rows, rowBytes
// measures them one by one. Pebble's estimate would be too coarse: it counts whole table blocks,
// and one block can refer to all large values of a store.
//
// Sizes are polled every second. So g.tooManyRows remembers a range that had too many rows to
// measure, and later calls go straight to Pebble's estimate.
func (g *generation) rowBytes(m *pebble.Metrics, lower, upper []byte) (int64, error) {
	rows := rowSet{string(lower), string(upper), g.collected.Load(), g.touched.Load(), g.published.Load().drops}
	if known := g.tooManyRows.Load(); known == nil || *known != rows {
		if size, all, err := g.measureRows(m, lower, upper); err != nil || all {
			return size, err
		}
		// Remember that the range has too many rows, unless garbage collection is partway through a
		// pass. Such a pass deletes rows without changing the rowSet, so the remembered result
		// could become wrong unnoticed.
		if rows.collected == rows.touched {
			g.tooManyRows.Store(&rows)
		}
	}
	size, err := g.db.EstimateDiskUsage(lower, upper)
	if g.staged.Load() != nil {
		return int64(size), err // omit unflushed rows: during a merge, most of them belong to the other shard
	}
	return int64(size) + g.unflushed.Load(), err
}

// measureRows returns the size of the rows in [lower, upper), by reading each row. all is false if
// there are too many rows to read.
func (g *generation) measureRows(m *pebble.Metrics, lower, upper []byte) (size int64, all bool, err error) {
	it, err := g.db.NewIter(scanOptions(lower, upper))
	if err != nil {
		return 0, false, err
	}
	var small, large int64
	valid := it.First()
	for rows := 0; valid && rows < maxMeasuredRows && small < maxMeasuredBytes; valid = it.Next() {
		rows++
		small += int64(len(it.Key()))
		if value := it.LazyValue(); isSeparated(value) {
			large += int64(value.Len())
		} else {
			small += int64(value.Len())
		}
	}
	if err := it.Close(); err != nil || valid {
		return 0, false, err
	}
	if blobs := &m.BlobFiles; blobs.LiveSize < blobs.ValueSize {
		large = int64(float64(large) * float64(blobs.LiveSize) / float64(blobs.ValueSize))
	}
	return min(small, tablesSize(m)+g.unflushed.Load()) + large, true, nil
}

// SpanBytes estimates the disk space of a span, without recent writes. It is used to choose split
// keys.
func (s *Store) SpanBytes(span keyspace.Span) (int64, error) {
	g, err := s.acquire()
	if err != nil {
		return 0, err
	}
	defer g.release()
	span = span.Intersect(keyspace.All())
	if span.Empty() {
		return 0, nil
	}
	n, err := g.db.EstimateDiskUsage(appendPrefix(nil, span.Start), appendPrefix(nil, span.End))
	return int64(n), diskError("estimate size", err)
}

// SurplusBytes estimates how much of the store's disk space is only used temporarily: by the values
// of other shards after a split or a copy, and by the files that a checkpoint retains. It omits a
// copy that is still arriving. Ordinary garbage counts only above the share at which Pebble
// rewrites files, unless the store has values of other shards, whose removal frees that garbage
// too.
//
// Shared files are divided equally among their stores, so the result for one store can be negative.
// Only the sum over a member's stores is meaningful.
func (s *Store) SurplusBytes() int64 {
	g, err := s.acquire()
	if err != nil {
		return 0
	}
	defer g.release()
	m := g.db.Metrics()
	files, needed := int64(m.BlobFiles.LiveSize), referencedBytes(m)
	if s.holdsForeignValues() || s.copies.expectsSiblings() {
		return s.blobFileBytes() - needed
	}
	if s.copies.sending.Load() > 0 || s.copies.arriving.Load() > g.published.Load().applied {
		files = s.blobFileBytes()
	}
	return max(files-int64(float64(needed)/(1-separation.TargetGarbageRatio)), 0)
}

// blobFileBytes returns the store's portion of the blob files in its databases and checkpoints.
func (s *Store) blobFileBytes() (bytes int64) {
	fs := s.engine.fs
	names, _ := fs.List(s.dir) // after an error, no space counts as temporary
	for _, name := range names {
		if !strings.HasPrefix(name, generationPrefix) {
			continue
		}
		dir := fs.PathJoin(s.dir, name)
		if strings.HasPrefix(name, sendPrefix) {
			dir = fs.PathJoin(dir, firstGeneration)
		}
		c := blobChargesIn(fs.FS, dir)
		bytes += c.private + c.shared
	}
	return bytes
}
