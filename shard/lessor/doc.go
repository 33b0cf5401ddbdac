// Package lessor runs, on a shard's owner, the timers of the leases whose records the shard holds.
// Package lease handles everything that involves more than one shard.
//
// # State
//
// The log holds the records (kvdpb.LeaseRecord): the granted TTL, the remaining TTL at the last
// checkpoint, whether the lease is marked as being revoked, and the spans in which keys may be
// attached. Memory holds each lease's expiry time on the owner's monotonic clock. When a tenure
// (one period of ownership of the shard) begins to serve, it loads the records and gives each lease
// its recorded remaining TTL, counted from that moment.
//
// # Rules
//
//  1. Several commands may be in flight, but never two for the same lease (batch.go). A decision
//     therefore depends only on the applied record. Commands apply in sequence within the epoch,
//     and those of a deposed owner are rejected.
//  2. A keep-alive is served from memory. If the record, or a checkpoint in flight, shows less than
//     the full TTL, the full TTL is logged first. A successor must not count down from less than
//     the client was promised. A batch of keep-alives omits such a lease, and never waits for one.
//  3. Before it sends a response from memory, the owner confirms its ownership. After reading
//     memory, it requests the sequencer's time, which must fall within the owner's read lease. The
//     next owner begins to serve after that time, and starts its countdown from then.
//  4. No lease is revoked early. An owner confirms its ownership in the same way before it marks an
//     expired lease as being revoked. That Raft command (the mark) is rejected if the owner has
//     changed. A paused clock only delays the expiry.
//  5. A marked lease can never be renewed, and no further spans can be registered in its record.
//     The record's owner is responsible for completing the revocation (Endings.Revoke).
//  6. The owner does not respond about a lease whose record is outside the span that it serves,
//     because a split may have moved the record.
//  7. Lease timers do not run in a standby (Lessor.hold).
//  8. Keys are deleted only after the mark has been applied, or by a write in the same log that
//     applies only if the mark has applied before it (endLocally). From the moment such a mark is
//     proposed, every call treats the lease as marked or waits for the mark. If the write fails,
//     Endings takes over.
//  9. A revocation returns once the mark and the deletion of the keys are applied, and the removal
//     of the record is queued. No client can tell the remaining record from a removed one, even
//     after a change of owner: a second revocation reports "not found", and a grant of the same ID
//     waits for the removal.
//  10. A grant registers the span of the shard's own user keys in the record. The first put in that
//     span then needs no additional Raft command. The owner that granted the lease knows that it
//     has no keys until a put requests a registration (lease.unused).
package lessor
