// Package crossshard holds the member-wide state of cross-shard transactions. It tracks which
// shards can reach quorum, and which commits have been applied by only some of the member's
// replicas.
//
// This state is local and is kept in memory. It may delay a transaction, or affect the contents of
// a snapshot that is saved without quorum. It must never decide the outcome of a transaction.
package crossshard
