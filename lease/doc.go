// Package lease implements the cluster-wide part of client leases. It routes client requests to the
// lease records, and deletes the keys of leases that have expired or were revoked.
//
// # How it works
//
// A lease is a record in the internal key space (keyspace.Lease). The owner of the shard that holds
// the record runs its timer (package lessor). Keys in any shard can be attached to the lease (see
// attachments in package shard), once their key range is registered in the record. This package
// handles everything that involves more than one shard:
//
//   - Grant, keep-alive, time-to-live and revoke requests go to the record's owner. Each step is
//     idempotent, so a lost response is not an error: the step is retried at the record's current
//     owner.
//   - Listing leases queries every shard that holds lease records.
//   - Ending a lease starts when the record's owner marks it as being revoked, which blocks new
//     registrations, and notifies this member (Shards.Revoke). A fence request then visits every
//     registered span and returns the attached keys. No key can be attached after that. One
//     transaction deletes all keys that are still attached, at a single revision across all shards.
//     The transaction of a lease with many keys names only their spans (Router.DeleteLeased).
//     Finally the record is deleted. A revocation returns without waiting for that last step.
//   - If a client revokes a lease with few keys that are all in the record's shard, the owner runs
//     these steps itself, and the mark and the deletion share one Raft round trip (package lessor).
//   - The first call of a grant or revocation carries the client's auth version, which the owner
//     compares with the sequencer's before it changes anything.
//
// # Guarantees
//
//   - After a revoke has returned, no key is attached to the lease and none ever will be, unless
//     the same ID is granted again.
//   - All keys of a lease are deleted at one revision. If the outcome of that transaction is lost,
//     it is retried for the remaining keys. Each delete is conditional on the key still being
//     attached, so repeating it has no effect.
//   - A lease that is marked as being revoked is ended no matter which members fail. Every new
//     owner of a marked record restarts the process when it begins to serve.
//   - When many leases end together, only a few are processed at a time, so that other writes are
//     not delayed.
//   - Leases with keys in an unavailable shard delay the end of other leases by at most a quarter
//     of the request timeout (end.go).
//
// # What it must never do
//
//   - Decide that a lease has expired, or read a clock for that purpose. The record's owner does
//     that.
//   - Delete a key that is no longer attached, or that belongs to a later lease with the same ID.
//   - Grow without bound. The pending work is a set of leases.
package lease
