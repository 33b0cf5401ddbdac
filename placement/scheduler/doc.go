// Package scheduler decides where data is stored. It is pure: it has no clock, goroutine, disk or
// socket, so the leader (package placement) and the simulation (tests/sim) run the same code.
//
// It has three parts:
//
//   - A [Snapshot] is everything that the rules know about the cluster.
//   - The table of operations (operation.go) holds what the scheduler has started. An [Operation]
//     holds its shards from its first step to its last, and the rules count it as finished.
//   - [Scheduler.Decide] applies one ordered list of rules (rules.go), and returns the next steps.
//     To add a rule, write one function and add one line to that list. [Scheduler.List]
//     explains what waits with a dry run of the same list.
//
// [MoveTenants] plans the tenants' members from the same snapshot. Its operations are in the same
// table, and hold no shard.
//
// Packages scheduling, balance and seating contain the rules' calculations.
//
// # Invariants
//
//  1. A shard gets at most one step per call of Decide, from the first rule that wants one.
//  2. Of the rules, only cancellations and repairs change a shard that another operation holds. A
//     merge waits for a repair, and fails if its copy is canceled. An operator's split or move
//     never fails because of the table; a merge that it disturbs adapts or fails.
//  3. No repair depends on a load report.
//  4. No copy is based on an old measurement of disk space.
//  5. Every operation ends, or says what it is waiting for (see [Scheduler.List]).
//
// Nothing here is stored. A new leader starts with an empty table. Replica changes, splits and
// merges that have begun continue, because the shards' descriptors record them. So do the moves of
// tenants. A merge that was still moving replicas continues only if its caller submits it again.
//
// # MERGED placement scheduling
//
// Package scheduling decides which replicas to add, remove and move, based on a view of the cluster
// and the state of its members. It is pure. Package scheduler applies its rules in order. Package
// balance decides about splits, merges and owners, and proposes moves for load
// ([ShardPlan.Reserve]).
//
// It must never request a change that leaves a shard without a majority of intact replicas, a
// change that it would revert in the next pass, or a move between running members that puts more
// replicas into the same zone.
//
// # MERGED placement seating
//
// Package seating decides which hosts run each tenant's members. The code calls a tenant member a
// "seat". The package has no side effects: it takes hosts and tenant records, and returns updated
// records.
//
// It only marks tenant members as joining or leaving. The tenant then changes its own membership.
// It adds the new member before it removes the old member, so that no raft group loses quorum.
//
// # Goals, in order of priority
//
//  1. No tenant member is on a removed host. No tenant member is on a host that has been down for a
//     long time, if another host can run it.
//  2. Each tenant has three members, if there are enough hosts, and five if the host cluster has
//     five replicas. In a cluster that an earlier release created, tenants that began with three
//     members keep three.
//  3. The members of a tenant are in different zones.
//  4. No host is short of disk space while another has much more (see package capacity).
//  5. All hosts with ample space run about the same number of tenant members.
//
// A tenant moves one member at a time. It shrinks, and moves members for the last three goals, only
// while all its hosts are up.
package scheduler
