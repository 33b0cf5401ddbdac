package mvcc

import "github.com/cockroachdb/pebble/v2"

// Block and table sizes
//
// Pebble compresses each block separately. Large values, such as Kubernetes objects, resemble their
// neighbors, so they compress well only in a block that holds several of them. Small values need
// small blocks, because a lookup that misses the cache decompresses a whole block.
//
// Pebble has one block size per level, for both tables and blob files, and fixes it when a database
// is opened. The sizes are therefore chosen from the files that the database has at that time.

// layout selects the block and table sizes of a database.
type layout int

const (
	// mixedValues is for new stores, and for stores with values of both kinds. Only level 0 has
	// large blocks. Large values stay in the blob files that a flush writes for that level. Small
	// values are soon compacted into small blocks, and their newest versions are not compressed
	// until then.
	mixedValues layout = iota
	// smallValues has small blocks in all levels.
	smallValues
	// largeValues has large blocks in all levels, and large tables.
	largeValues
)

// layoutOf chooses the layout of the database in dir, which has blobBytes in blob files. A file
// that several stores share counts only with this store's portion.
func (e *Engine) layoutOf(dir string, blobBytes int64) layout {
	c := chargesIn(e.fs, dir, tableSuffix)
	switch tables := c.private + c.shared; {
	case blobBytes == 0 && tables >= tableBytes:
		return smallValues
	case blobBytes >= max(tableBytes, largeValueFactor*tables):
		return largeValues
	}
	return mixedValues
}

// configure enlarges the blocks and tables in o, which has the sizes for small values.
func (l layout) configure(o *pebble.Options) {
	for i := range o.Levels {
		if l == largeValues || l == mixedValues && i == 0 {
			o.Levels[i].BlockSize = largeValueBlockBytes
			o.Levels[i].BlockSizeThreshold = 100 // End a block only when it is full.
		}
	}
	for i := 2; i < len(o.TargetFileSizes); i++ { // skip level 0 and Pebble's base level
		o.TargetFileSizes[i] = max(o.TargetFileSizes[i], l.deepTableBytes())
	}
}

// deepTableBytes returns the minimum target size of the tables below Pebble's base level. The size
// includes the values that the tables reference in blob files.
func (l layout) deepTableBytes() int64 {
	if l == largeValues {
		return largeValueTableBytes
	}
	return tableBytes
}

// compressesWell reports whether a database's large values have shrunk to less than half.
func compressesWell(m *pebble.Metrics) bool { return m.BlobFiles.LiveSize < m.BlobFiles.ValueSize/2 }

// extraValueFiles returns how many blob files a database with compressible values may have per
// valueFileBytes, in addition to the usual one. Small memtables would otherwise exceed the limit,
// and a compaction would move the values from the large blocks of level 0 into small blocks.
//
// The result allows for twice the files that the flushes write. Pebble counts a file once for each
// of the two levels of a compaction, and a small base level spreads a file over more levels.
func (l layout) extraValueFiles(memtable uint64) int64 {
	if l != mixedValues {
		return 0
	}
	return int64(3 * valueFileBytes / memtable)
}
