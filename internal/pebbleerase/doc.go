// Package pebbleerase helps to remove deleted rows from the files of a Pebble database.
//
// A manual compaction is not enough. It rewrites a table of the bottom level only if a higher level
// overlaps it, and such a table can still hold deleted rows: a snapshot needed them when the table
// was written, or the table is a virtual part of a larger file.
package pebbleerase
