// Package crossshard holds what a member knows about cross-shard transactions beyond any one
// replica: which shards can reach quorum, and which commits its replicas have applied only in part.
//
// This knowledge is local and is kept in memory. It may delay a transaction or shape a snapshot
// that is saved without quorum. It must never decide the outcome of a transaction.
package crossshard
