package mvcc

import (
	"github.com/cockroachdb/pebble/v2"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// shouldRegroup reports whether a store that was split should copy its large values into new blob
// files in key order. The alternative is to rewrite each file separately, which keeps the number of
// files and their blocks.
func (g *generation) shouldRegroup(m *pebble.Metrics) bool {
	b := &m.BlobFiles
	if g.layout != largeValues && compressesWell(m) {
		return false // The values compress well, and would grow in the small blocks of a compaction.
	}
	// No old file is deleted until nearly all values are copied. Leave most of the space to writes.
	return b.LiveCount > regroupedValueFiles && g.hasFreeSpace(4*referencedBytes(m))
}

// markScattered makes the next manual compaction rewrite the bottom-level tables whose values are
// spread over too many blob files. Pebble rewrites a bottom-level table only if a higher level
// overlaps it. To create that overlap, markScattered writes a dummy tombstone in each such table's
// key range, for a row that cannot exist.
func (g *generation) markScattered(tables []pebble.SSTableInfo) error {
	b := g.db.NewBatch()
	defer b.Close()
	for _, t := range tables {
		if len(t.GetBlobReferenceFiles()) <= regroupedValueFiles {
			continue
		}
		if err := b.Delete(unusedRowBefore(t.Largest.UserKey), nil); err != nil {
			return diskError("mark a table for compaction", err)
		}
	}
	return diskError("mark tables for compaction", g.db.Apply(b, pebble.NoSync))
}

// unusedRowBefore returns a row key that is never stored. If row is a version of a key, the result
// sorts just before all versions of that key. Otherwise it sorts just after the versions of all
// keys.
func unusedRowBefore(row []byte) []byte {
	if key, _, ok := decodeVersionKey(row); ok {
		return appendPrefix(nil, key)
	}
	return appendPrefix(nil, keyspace.Max())
}
