// Package shards is the feature that lists, splits, merges and moves shards, changes cluster
// settings, and removes members. It validates requests and formats responses; package operations
// does the work.
package shards
