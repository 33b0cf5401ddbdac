// Package cli implements `kvctl shard`, which lists and changes shards, and `kvctl cluster`, which
// manages settings and shows versions.
package cli
