// Package coordinator commits cross-shard transactions in groups, with the parallel commit
// protocol. A group costs one log entry per shard and a constant number of round trips, wherever
// the shards' owners are. Package shard implements the owners' side.
//
// Each member has a [Coordinator]. The one on the sequencer's member may use any owner, and the
// others use only their own member. Messages to a local owner are function calls.
//
// # Steps of a group
//
//  1. Select. The group takes all waiting transactions whose shards no other group of this
//     coordinator is using. So groups grow with the load (queue.go). Unrelated transactions with
//     remote owners get separate groups (partition.go).
//  2. Acquire, in all shards at once. Each owner latches and reads the transactions' keys. It then
//     reserves its shard: once its requests for revisions have their responses, it sends no more.
//     If all owners are local, transactions that have arrived meanwhile join too (extend.go).
//  3. Evaluate the transactions in arrival order, each on the effects of the earlier ones. A group
//     without effects is a linearizable read, and ends by confirming the owners' read leases.
//  4. Get one revision for each transaction that has effects.
//  5. Stage, in all shards at once. Each owner logs its part of the writes, which is empty if the
//     shard was only read. The group is committed exactly when every shard's log has its part.
//  6. Send the decision, and respond to the clients. An owner ends its reservation and releases the
//     latches at once. It logs the decision ahead of its next write, which applies the part and
//     leaves a record. Until then, writes are evaluated on top of the part, and reads wait.
//  7. Once all owners have applied the decision, tell them to remove their records.
//
// An owner that gets no decision asks the other shards. It commits if all have staged their parts
// or one knows of the commit, and aborts if one has neither a reservation, a part nor a commit
// record. A shard is identified by its first key, which a split does not move. After a merge, a
// shard answers for the absorbed shard's key too, but never with its own part.
//
// # Safety
//
//  1. Revisions are requested only while all shards of the group are reserved. A shard requests no
//     other revision until the decision is queued for its log. So it applies revisions in order.
//     Its resolved revision stands still from the reservation until the decision is applied.
//  2. A part is staged only under its reservation, in the epoch that granted it. Acquire is never
//     repeated for a group. So a part that arrives after its reservation has ended is refused.
//  3. All reservations exist before the first part is sent. A shard reports an abort only after it
//     has logged that answer, so a deposed owner cannot report one. With 2, a shard that reports an
//     abort will never stage its part.
//  4. A record is removed only after all shards have applied the decision. So an undecided shard
//     cannot mistake a commit for an abort.
//  5. The coordinator can make that mistake, if the shards have finished the group without it. It
//     repeats transactions only if a part was certainly never logged: no copy of it was accepted,
//     or its shard reports an abort and remembers all removed records of that age.
//  6. No result reaches a client before the group has committed. That includes failed compares and
//     errors, which can reveal an earlier write of the group.
//  7. A reservation ends early only if its owner's epoch ends or its coordinator is lost. Splits,
//     merges and handovers wait for it. So revisions are skipped only after a failure.
//
// # Progress
//
// A reserved shard cannot write, so Acquire waits only for what ends without any other shard:
//
//   - It waits for the latches of single-shard writes, but never behind another cross-shard
//     transaction. Transactions that would have to are left out of the group. They wait for their
//     latches together, shard by shard in key order, and then join a later group (latches.go).
//   - A shard admits one group at a time. A group waits for another coordinator's group only if
//     that one is staged or has a lower priority. The priority rises with each refusal.
//   - A shard that fails or does not respond is left out, with its transactions. No group uses it
//     again until it has answered a probe.
//
// Groups and single-shard writes of the same keys would take turns. So such a write joins the next
// group, if the coordinator is on its owner's member (join.go). It shares the group's outcome, but
// never adds a shard, so a failed group blocks no more shards than it would without it. Its client
// gets the response once its shard has applied the decision.
//
// A remote owner reads in advance whatever a transaction may need, if that is little. A local one
// reads values and ranges on demand. A transaction that needs too much fails with [ErrLarge]. The
// router latches and evaluates it alone, and submits its effects, which then join a group.
//
// Three models in tests/model check these rules: parallel.pml (atomicity), parallel_order.pml
// (revisions and reads) and parallel_wait.pml (deadlocks). The scripts parallel_* in shard/testdata
// run this package against real replicas.
package coordinator
