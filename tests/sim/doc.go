// Package sim runs kvd's decision logic in virtual time, with more members and shards than one
// machine can run. It uses the same code as a real member (scheduling.Schedule,
// clusterstate.GiveUps, package placement/balance and the sequencer's core), and applies the
// decisions to a clusterstate.State.
//
// # What is real and what is simulated
//
// Real: the placement group's replicated state with its rejections, views and range maps; replica
// changes, splits and transfers with their phases; the settings and the rates that they allow; the
// sequencer with its lease, window and responses; and the sizes of messages and records.
//
// Simulated: member failures and recoveries, elections among the remaining voters, shard copies
// that share their members' bandwidth, data growth, skewed and shifting write load, measurement
// error, and raft latency.
//
// # Guarantees
//
//   - A seed produces a bit-identical run on every machine. A run uses no clock, goroutine or map
//     iteration order.
//   - Every command that the placement group rejects is counted.
//
// [Scenarios] are the runs described in results/README.md, which `make sim` generates. A short
// version of each runs as a test.
package sim
