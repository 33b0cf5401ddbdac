// Package balance decides the cluster's automatic shard operations that depend on size and load:
// splits, merges, transfers of ownership, and replica moves off overloaded members. It is pure and
// uses no clock, goroutine, disk or socket. The caller supplies observations and carries out the
// returned decisions. The scheduler repairs replicas, and must approve each move ([Moves]).
//
// # Overload
//
// Overload means that work waits half of the time: for a CPU, for the disk or for its shard. A CPU
// usage above Settings.SpreadCPU also counts. resource.go has the definition.
//
// Few shards with one owner are cheapest, so load is spread only if an overloaded member is much
// busier than the average. The balancer estimates what each shard costs (costs.go). It splits a
// shard that is too busy for one member (overload_split.go), and then transfers and moves shards in
// rounds (overload.go). A shard that is overloaded on members with spare capacity is split in
// place. After each round, the balancer waits for a new measurement of the affected members
// (placed.go). When the overload is over, the shards return to the sequencer's member (owners.go)
// and are merged again.
//
// All history is in memory. A new sequencer keeps the placement, and returns only the shards of
// which its member has a replica.
//
// # Guarantees
//
//   - It makes no decision about a shard that has another operation in progress, and at most one
//     decision per shard in each pass.
//   - It starts no more operations per minute than the settings allow.
//   - It does not flap. Both high and low load must persist before they trigger an operation. Work
//     moves only if the receiver ends up less loaded than the giver was, by a margin, and overload
//     does not move it back for ten minutes. A merged shard is well below the split threshold,
//     unless it only absorbed an empty shard.
//   - It never splits within a key. A boundary is a key that the shard's owner finds, and a shard
//     whose load comes from a single key is not split.
//   - It does not separate the owners of shards that cross-shard transactions use.
//   - It never takes ownership away from a preferred owner that a user requested.
package balance
