// Package pebblemem frees memory that a Pebble database keeps but does not need. The amount is
// small for one database, but it adds up because a member has one database for each shard.
//
// Pebble has no options for this. The package therefore accesses Pebble's private fields, and frees
// early what DB.Close would free later. If another version of Pebble changes those fields, the
// functions do nothing and their tests fail.
package pebblemem
