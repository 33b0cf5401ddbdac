// Package scheduling decides which replicas shards get, lose and exchange, from a view of the
// cluster and from what is known of its members: repairs first, then replicas in different zones,
// then an even number of replicas on all members. It is pure, so that simulations play it with very
// many members; package placement carries out what it decides. Package balance decides about
// splits, merges and owners.
//
// It must never ask for a change that leaves a shard with fewer sound replicas than a majority, for
// one that it would take back at the next look, or for a move between members that stay after which
// more replicas share a zone.
package scheduling
