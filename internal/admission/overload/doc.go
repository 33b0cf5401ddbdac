// Package overload keeps writes succeeding when clients send more than the cluster can commit.
//
// Without it, the backlog grows until every write misses its deadline, and the cluster works only
// for clients that have given up. A queue does not help, because thousands of waiting calls use up
// a member's CPU. So a [Shedder] rejects the excess before any work is done for it.
//
// # Invariants
//
//  1. Nothing is rejected unless a tenth of the writes have recently missed their deadlines, or have
//     arrived behind a backlog that is longer than their deadlines. So clients that all get their
//     responses in time are never rejected, however many they are.
//  2. A call is rejected only if the backlog would take a large share of its own deadline.
//  3. Only a backlog that keeps delaying successful writes counts. Writes that wait for a failover
//     finish together, and those for a shard without quorum do not delay the others.
//
// The package has no goroutine. Writes that finish drive all changes.
package overload
