// Package router sends each client request to the shards that hold its keys and returns their
// responses. This is the gateway's part of a request. The router stores no data and makes no
// decisions about data.
//
// # Guarantees
//
//   - A single-shard request goes to the shard's owner. If the owner is this member, it is called
//     directly. Otherwise the request is forwarded on the mesh's request channel between the two
//     members, which batches whatever is ready to send.
//   - Stale routes correct themselves ([routes]). When an owner or replica reports newer ranges or
//     owners, the router adopts them and continues the request. The member that responded as owner
//     is tried first the next time. Clients see splits, moves and owner changes as latency, not as
//     errors.
//   - A write is sent again only if the first attempt certainly did not apply. If a write was sent
//     and its response was lost, the client gets an error saying that the outcome is unknown.
//   - A cross-shard read returns the state at a single revision R, which was obtained after the
//     request arrived ([Router.Range]).
//   - Memory per request is bounded by the response size that the client asked for. Streams are
//     bounded by one chunk.
//
// # Request path
//
// [Router.Do] (kv.go) finds the key span that a request touches. shardClient (flight.go) looks up
// the shard for that span (routes.go) and calls its owner, either locally or over the link to the
// owner's member (package link), whose router passes the request on (served.go). After a failed
// attempt, shardClient.nextTry decides whether to retry.
//
// Three components build on shardClient: reader (range.go) handles ranges and all other reads at a
// single revision, staleReader (serializable.go) handles serializable ranges, and transactions
// (txn.go) handles cross-shard transactions.
//
// # Owner changes
//
// A member that has claimed a shard announces that to all members (announce.go). That is the one
// signal on which they stop relying on the previous owner, which may still be connected:
//
//  1. Only a committed claim is announced, and an owner is replaced only by one of a later epoch.
//  2. After a failover, the calls that wait for the previous owner end. Those that are safe to
//     repeat continue at the new owner. A write ends a second later, with an unknown outcome,
//     unless the previous owner has responded by then.
//  3. A planned handover ends no call, because the previous owner responds to all of them.
//  4. The previous owner stops serving, and responds to its writes in flight, without waiting for
//     its log (Config.Superseded). A slow or hung disk therefore fails none of them.
//  5. A member that connects is told the owners of the shards of which it has no replica.
//  6. The sequencer's member announces its claim too, because a member with a slow or hung disk
//     applies that claim late or never. Its transactions would block the shards of healthy owners,
//     and it would report a lost quorum.
//
// A lost announcement costs time and never correctness.
//
// # Cross-shard transactions
//
// The gateway sends a transaction that may write to one member (txn_group.go): the owner of all its
// shards, or else the sequencer's member. That member's coordinator commits it in a group with
// others (txn_group_serve.go and package shard/coordinator). A transaction that is too
// large for that is latched and evaluated alone (txn_latched.go), and only its effects join a
// group.
//
// # Frames and calls
//
// Small requests travel as frames on the request channel between members. Package
// router/link encodes them, matches replies to requests, and drains a member that shuts
// down. peerServer (served.go) executes the requests that arrive.
//
// Large or rare operations are gRPC calls on the peer port: the services Shards (key streams,
// splits, replica state), Leases (client lease operations) and Histories (changes from a standby's
// source). Keep-alives would cost less CPU on the request channel, but large values can delay that
// channel until leases expire. They share calls instead (lease_batch.go).
//
// # Large ranges
//
// The owner of each shard only confirms that, at revision R and generation G, every write up to R
// is applied by raft index I. Any replica that has applied I, is still at generation G and has not
// garbage-collected the versions that R needs can then serve the read as well as the owner. The
// gateway reads its own replica if it has one ([Replica].View checks these conditions in the same
// snapshot that it reads). Otherwise a replica in its zone (near.go) or the owner streams the keys
// over the bulk connection. Large responses therefore never load the request channel.
//
// If a client's range lies in one shard and is read on its gateway, the keys are encoded during the
// scan ([op.newSink]).
//
// # Gets on followers
//
// A follower with many gets in flight collects further gets into a batch (get_batch.go). The owner
// confirms the batch like a large range, and the follower reads all keys from one snapshot:
//
//  1. A batch is closed before its confirmation is sent, so R is obtained after every get arrived.
//  2. The confirmation covers every key. The owner therefore checks that it serves them, and that
//     their writes up to R, including those of cross-shard transactions, are applied by I.
//  3. All gets of a batch have the same auth version, which the owner checks.
//  4. The replica is not fenced, has applied I, is at generation G, and is read at exactly R.
//
// After any failure, the gets are forwarded one by one, which also yields their errors. A batch
// waits neither for a write nor for the replica. A shard with frequent writes gets no batches (see
// batchPause).
//
// Busy members ask the owner how much CPU it uses (get_relief.go). While it is short of CPU,
// followers batch all their gets, and members without a replica send theirs to a follower. Such a
// get joins the follower's open batch with its own auth version, so the same rules cover it. After
// any failure its gateway asks the owner, so a get is never passed on twice.
//
// A follower whose own check has found the owner short of CPU confirms a batch with one range that
// contains all its keys, so that the owner's work does not grow with the batch. If a key in that
// range is being written, a second confirmation lists the keys. The statistics count both.
//
// # Reading history
//
// [Router.ReadPast] reads a range as of a revision, in key order and in pages of bounded size. Code
// inside a member that reads history, such as undo, uses it. [Router.PastRange] and
// [Router.Versions] offer the same to clients (the History service in kvdpb). These calls can read
// below the compaction revision, down to Config.Oldest. All other reads stop at the compaction
// revision, even if the replicas still hold older versions.
//
// # What it must never do
//
//   - Retry a write whose outcome is unknown.
//   - Let a request block the reader goroutine of a mesh connection.
//   - Hold a lock while calling a replica, the mesh or a callback.
//
// # How the guarantees are checked
//
// Assertions check that routes cover a span exactly once, and that a cross-shard range keeps to its
// revision and its limit (invariants.go). Only the owner knows whether a write applied, so the
// retry rules are covered by TestLostResponseIsRetriedForReadsButNotWrites,
// TestGroupWithUnknownOutcomeIsNotRepeated and the simulator's check that each write takes effect
// at most once. TestStaleRouteIsCorrected covers stale routes, and
// TestRangeStreamSendsChunksOfBoundedSize the size of streams.
package router
