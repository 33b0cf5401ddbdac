// Package scheduling decides which replicas to add, remove and move, based on a view of the cluster
// and the state of its members. It is pure. Package scheduler applies its rules in order. Package
// balance decides about splits, merges and owners, and proposes moves for load ([ShardPlan.Reserve]).
//
// It must never request a change that leaves a shard without a majority of intact replicas, a
// change that it would revert in the next pass, or a move between running members that puts more
// replicas into the same zone.
package scheduling
