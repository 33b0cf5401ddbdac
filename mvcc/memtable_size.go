package mvcc

import (
	"slices"
	"strings"
)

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
