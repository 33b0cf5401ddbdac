// Package balance decides the cluster's automatic shard operations other than repair: which shards
// to split by size or load, which small, idle neighbors to merge, and which ownerships to transfer.
// It is pure and uses no clock, goroutine, disk or socket. The caller supplies observations and
// carries out the returned decisions.
//
// # Guarantees
//
//   - It makes no decision about a shard that has another operation in progress, and at most one
//     decision per shard in each pass.
//   - It starts no more operations per minute than the settings allow.
//   - It does not flap. A shard that was just split or transferred is left alone for a while. Both
//     high and low load must persist before they trigger an operation. A merged shard is far
//     smaller than the split threshold, unless it only absorbed an empty shard. Ownership is
//     transferred only if the receiver ends up less loaded than the giver was, by a margin.
//   - It never splits within a key. A boundary is a key that the shard's owner finds, and a shard
//     whose load comes from a single key is left alone.
//   - It does not separate the owners of shards that cross-shard transactions use.
//   - It never takes ownership away from a preferred owner that a user requested.
package balance
