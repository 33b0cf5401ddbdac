package mvcc

import (
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
)

const (
	// baseMemtables is the size limit of Pebble's base level, in memtables. Each compaction of
	// level 0 rewrites that whole level, so the limit must shrink with the flushes. With memtables
	// of 512 KiB, a store that grows to 240 MiB compacts 6.4 bytes per byte written. It compacts
	// 11.3 with a limit of maxBaseBytes, and 8.7 with a limit of 8 memtables.
	baseMemtables = 16
	maxBaseBytes  = 64 << 20
)

// setMemtableSize sets a database's memtable size limit, and the base level size that suits it.
//
// The base level size is not part of the storage format. If a database is opened with a smaller one
// than before, Pebble adds a level above the existing ones, and moves at most maxBaseBytes down.
func setMemtableSize(o *pebble.Options, bytes uint64) {
	o.MemTableSize = bytes
	o.LBaseMaxBytes = min(baseMemtables*int64(bytes), maxBaseBytes)
}

// memtableBytes returns the memtable size limit for the next store that is opened. The limit
// shrinks with the number of stores. Pebble grows each store's memtables up to the limit and
// charges them to the block cache, so a hundred full-size memtables would leave no space for
// blocks.
func (e *Engine) memtableBytes() uint64 {
	share := e.opts.MemtableBudget / 4 / int64(e.OpenStores()+1)
	return uint64(min(max(share, minMemtableBytes), memtableBytes))
}

// memtableBytesOf returns the memtable size limit for the database in dir, which is about to be
// opened. It is normally the result of [Engine.memtableBytes]. A database with blob files gets
// largeValueMemtableBytes instead, provided that half-full memtables of that size for all stores
// would fit in the budget.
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
