// Package crossshard holds what a member's shards and its router share for cross-shard
// transactions: the member-wide state, and the format of a commit group's list of participants
// (partlist.go).
//
// The member-wide state tracks which shards can reach quorum, and which commits have been applied
// by only some of the member's replicas. It is local and is kept in memory. It may delay a
// transaction, or affect the contents of a snapshot that is saved without quorum. It must never
// decide the outcome of a transaction.
package crossshard
