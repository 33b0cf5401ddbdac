// Package pebbleutil frees memory that a Pebble database keeps but does not need. The amount is
// small for one database, but it adds up because a member has one database for each shard.
//
// Pebble has no options for this. The package therefore accesses Pebble's private fields, and frees
// early what DB.Close would free later. If another version of Pebble changes those fields, the
// functions do nothing and their tests fail.
//
// # MERGED internal disk pebbleerase
//
// Package pebbleerase helps to remove deleted rows from the files of a Pebble database.
//
// A manual compaction is not enough, because it rewrites a bottom-level sstable only if a higher
// level overlaps it. A bottom-level sstable can still hold deleted rows in two cases: a Pebble
// snapshot needed the rows when the sstable was written, or the sstable is a virtual part of a
// larger file.
package pebbleutil
