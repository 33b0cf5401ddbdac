// Package keycache saves a shard's owner most store accesses for single keys. [Heads] caches the
// metadata of keys, within a [Cache] that all shards share. [Snapshots] keeps store snapshots open
// for reads of keys that have not changed.
//
// Both are valid for one period of ownership. The owner must report every applied write with
// [Heads.Applied] before any request relies on the cache for the write's keys.
package keycache
