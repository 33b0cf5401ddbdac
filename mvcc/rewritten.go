package mvcc

import (
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// Values that are rewritten often
//
// A key that is rewritten every few seconds, such as a Kubernetes node's lease, has hundreds of
// versions in the retained history. Clients hardly read them, but in a table they are decompressed
// and compressed again by every compaction. A store whose medium values mostly belong to such keys
// therefore writes them to blob files, like large values. Other stores keep them in tables, where
// reading them is cheaper. Medium values have no header records, which would slow down their puts.
//
// The choice affects only where new files put a value. Pebble reads both forms, so replicas may
// choose differently, and a release that never separates medium values can open the store.

// mediumBytes returns the minimum size of a medium value. From separatedBytes on, a value is large.
func mediumBytes() int { return separatedBytes / 4 }

// otherValuesWeight keeps a few rewritten keys from changing the files of a store that mostly gets
// small or large values. Their values are separated if they are more than a ninth of all bytes.
const otherValuesWeight = 8

// mediumValues decides where a store keeps medium values. Only the writer goroutine calls put.
type mediumValues struct {
	// separated is true while they are written to blob files.
	separated atomic.Bool
	// surplus is the size of the recent medium values that belong to keys with many versions, minus
	// the weight of all other values. Its limit of one memtable lets it follow the workload.
	surplus int
}

// put records a key's new version.
func (m *mediumValues) put(size int, version int64) {
	switch {
	case size < mediumBytes() || size >= separatedBytes:
		m.surplus -= size / otherValuesWeight
	case version < manyVersions:
		m.surplus -= size
	default:
		m.surplus += size
	}
	m.surplus = min(max(m.surplus, -memtableBytes), memtableBytes)
	m.separated.Store(m.surplus > 0)
}

// isSeparated reports whether a row's value is in a blob file, or is so large that it will be.
func isSeparated(v pebble.LazyValue) bool {
	return v.Len() >= separatedBytes || v.Fetcher != nil && v.Fetcher.BlobFileID != 0
}
