// Package overload keeps writes succeeding when clients send more than the cluster can commit.
//
// Without it, the backlog grows until every write misses its deadline, and the cluster works only
// for clients that have given up. A queue does not help, because thousands of waiting calls use up
// a member's CPU. So a [Shedder] rejects the excess before any work is done for it.
//
// # Invariants
//
//  1. Nothing is rejected until a tenth of the writes time out. So clients that all get their
//     responses in time are never rejected, however many they are. The price is that few writes
//     succeed during the first two or three deadlines of an overload.
//  2. Timeouts count only if the last successful writes were slow too, and none was prompt for a
//     second. So an outage is no overload, nor is one congested key or shard next to healthy ones.
//  3. Writes that most recent successes have overtaken are not part of the backlog.
//
// The package has no goroutine. Calls that arrive or finish drive all changes.
package overload
