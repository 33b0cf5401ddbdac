package pebbleutil

import (
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// While files are rewritten, maxSpareBytes of disk space must remain free. A small disk needs only
// one spareShare of its size.
const maxSpareBytes, spareShare = 64 << 20, 16

// CheckSpace fails if the disk of dir lacks space for the given number of bytes. A file system that
// cannot report its free space passes.
func CheckSpace(fs vfs.FS, dir string, bytes int64) error {
	disk, err := fs.GetDiskUsage(dir)
	needed := uint64(bytes) + min(maxSpareBytes, disk.TotalBytes/spareShare)
	if err == nil && disk.AvailBytes < needed {
		return fmt.Errorf("rewriting %s needs %d MiB of free disk space, but only %d MiB are free", dir, needed>>20, disk.AvailBytes>>20)
	}
	return nil
}

// EraseDeletedRows rewrites sstables to physically remove deleted rows. It covers all rows whose
// deletion was flushed before the call. The given function must compact the whole database. It is
// not called if there are no such rows. The database must not use range keys, and must have no open
// snapshot from before the deletions.
//
// A manual compaction is not enough, because it rewrites a bottom-level sstable only if a higher
// level overlaps it. A bottom-level sstable can still hold deleted rows in two cases: a Pebble
// snapshot needed the rows when the sstable was written, or the sstable is a virtual part of a
// larger file.
func EraseDeletedRows(db *pebble.DB, comparer *pebble.Comparer, compact func() error) error {
	levels, err := db.SSTables(pebble.WithProperties())
	if err != nil || !slices.ContainsFunc(slices.Concat(levels...), hidesRows) {
		return err
	}
	if err := compact(); err != nil {
		return err
	}
	if levels, err = db.SSTables(pebble.WithProperties()); err != nil {
		return err
	}
	marked := false
	for _, t := range levels[len(levels)-1] {
		if !hidesRows(t) {
			continue
		}
		// Force the next compaction to rewrite this table, by writing a range key deletion that
		// overlaps it. That deletion changes no row.
		first, last := comparer.Split.Prefix(t.Smallest.UserKey), comparer.Split.Prefix(t.Largest.UserKey)
		if err := db.RangeKeyDelete(first, comparer.ImmediateSuccessor(nil, last), pebble.NoSync); err != nil {
			return err
		}
		marked = true
	}
	if !marked {
		return nil
	}
	return compact()
}

// hidesRows reports whether deleted rows may remain on disk because of an sstable. That is the case
// if the sstable is a virtual part of a larger file, has tombstones, or has rows that were kept
// only for a Pebble snapshot.
func hidesRows(t pebble.SSTableInfo) bool {
	return t.Virtual || t.Properties.NumDeletions > 0 || t.Properties.SnapshotPinnedKeys > 0
}
