// Package scheduling decides which replicas to add, remove and move, based on a view of the cluster
// and the state of its members. Its priorities are, in order: repairs, disk space, spreading
// replicas across zones, and an even number of replicas on all members. It is pure, so simulations
// can run it with very many members. Package placement carries out its decisions. Package balance
// decides about splits, merges and owners, and proposes moves for load (load.go).
//
// It must never request a change that leaves a shard without a majority of intact replicas, a
// change that it would revert in the next pass, or a move between running members that puts more
// replicas into the same zone.
package scheduling
