// Package pebbleerase helps to remove deleted rows from the files of a Pebble database.
//
// A manual compaction is not enough, because it rewrites a bottom-level sstable only if a higher
// level overlaps it. A bottom-level sstable can still hold deleted rows in two cases: a Pebble
// snapshot needed the rows when the sstable was written, or the sstable is a virtual part of a
// larger file.
package pebbleerase
