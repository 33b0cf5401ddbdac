// Package crossshard holds the member-wide state of cross-shard transactions. It tracks which
// shards can reach quorum, and which commits have been applied by only some of the member's
// replicas.
//
// This state is local and is kept in memory. It may delay a transaction, or affect the contents of
// a snapshot that is saved without quorum. It must never decide the outcome of a transaction.
//
// # MERGED internal store partlist
//
// Package partlist reads and writes the list of a commit group's participants.
//
// Every part of a group lists all participants, so that any shard can recover the group without the
// coordinator or one particular other shard. Every replica decodes that list once and stores it
// twice, but only recovery needs its elements. The list is therefore packed into one byte string,
// which replicas copy without parsing it. That saves about a quarter of the CPU time of two-shard
// transactions with 64 shards and 100 clients. Data from below level 10 has plain lists.
//
// # Format
//
// A packed list is a sequence of participants. Each consists of the length of its key, the key, its
// generation and its epoch. The numbers are unsigned varints.
//
// # Invariants
//
//  1. Both forms hold the same participants in the same order, so the protocol does not depend on
//     the form. A message has only one form. Code that reads a list must use this package.
//  2. An owner logs a packed list only if [ContainsPart] has accepted the list. So all replicas can
//     read every stored list to its end.
package crossshard
