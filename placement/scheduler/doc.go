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
// The rules for replicas are calculated by a [ShardPlan]. Package balance decides about splits,
// merges and owners, and proposes moves for load ([ShardPlan.Reserve]).
//
// [MoveTenants] plans the tenants' members from the same snapshot, with a [TenantPlan]. Its
// operations are in the same table, and hold no shard.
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
//  6. No change leaves a shard without a majority of intact replicas, or would be reverted in the
//     next pass. No move between running members puts more replicas into the same zone.
//
// Nothing here is stored. A new leader starts with an empty table. Replica changes, splits and
// merges that have begun continue, because the shards' descriptors record them. So do the moves of
// tenants. A merge that was still moving replicas continues only if its caller submits it again.
package scheduler
