// Package sim runs kvd's decision logic in virtual time, with more members and shards than one
// machine can run. It uses the same code as a real member: the scheduler's Decide, and the
// sequencer's core. It applies the scheduler's steps to a clusterstate.State.
//
// # What is real and what is simulated
//
// These parts are real:
//
//   - the placement group's state machine, including its rejection of commands, its read-only views
//     and its maps from key ranges to shards
//   - replica changes, splits, merges and ownership transfers, with all their phases
//   - the cluster settings, and the rate limits that they put on these operations
//   - the sequencer, including its lease, its reservation of revisions and its responses
//   - the sizes of messages and records
//
// These parts are simulated:
//
//   - member failures and recoveries, and elections among the remaining voters
//   - the copying of shards, which shares each member's bandwidth
//   - data growth, and a skewed write load that shifts over time
//   - measurement error and Raft latency
//
// # Guarantees
//
//   - A seed produces a bit-identical run on every machine. A run does not depend on a real clock,
//     on goroutines or on map iteration order.
//   - Every command that the placement group rejects is counted.
//
// The tests in capacity_test.go fill simulated disks, to check the placement by size.
//
// [Scenarios] are the runs described in results/README.md, which `make sim` generates. A short
// version of each runs as a test.
package sim
