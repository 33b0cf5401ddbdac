// Package lineage detects Raft logs that have gone back in time, for example because volumes were
// restored from snapshots.
//
// A restored member has forgotten entries and votes that it acknowledged. Each Raft group then
// continues from the log of whichever member wins its election. That leaves cross-shard
// transactions partly applied, and lets replicas diverge. Choosing the newest log of each group
// would not help, because a follower lags by a different amount in each group. Members with
// conflicting logs must therefore never exchange messages.
//
// # Method
//
// Every write to a member's log store has a position, and positions only grow. A run is the
// sequence of writes by one process. It has a random ID, and starts at the next unused position. A
// member's history is its runs and its last synced position. A Table is a vector clock: it holds
// the history of every member, as far as this member has heard of it, directly or through others. A
// restored log starts its new run at a position that was already used, so two tables that assign
// one position to different runs prove a rollback. If the tables agree, the disks are in a state
// that a crash could have left.
//
// # Invariants
//
//   - A run or position enters the table only after it is synced, and before Raft acknowledges the
//     write. No crash, partition or clock can therefore cause a conflict.
//   - A member sends the changes of its table ahead of any later message (package peer), and stores
//     them with its next write to the log (package logstore).
//   - Tables that conflict are never merged, and their members stay disconnected.
//   - Before a member merges an unknown run, it compares the run with the tables of the other
//     members that it can reach (Witnesses).
//
// # Limits
//
// Members that do not sync their log have no table. A rollback is not detected until a member that
// has heard of the lost writes is reachable, nor after maxRuns further runs of the restored member.
package lineage
