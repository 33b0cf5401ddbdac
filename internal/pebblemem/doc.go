// Package pebblemem frees memory that a Pebble database keeps without needing it. That is little
// for one database, but a member has one for each shard.
//
// Pebble has no options for this, so the package uses private fields and does what DB.Close would
// do later. If a field is not as expected in another version of Pebble, the functions do nothing
// and their tests fail.
package pebblemem
