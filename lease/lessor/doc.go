// Package lessor runs the time of the leases whose records a shard holds, on its owner. Package
// lease does what takes more than one shard.
//
// # What is where
//
// The log holds the records (kvdpb.LeaseRecord): what was granted, what was left
// at the last checkpoint, whether the lease is being revoked, and where keys may
// be attached. Memory holds when each ends, on the owner's monotonic clock. A
// tenure loads the records when it begins to serve and lets each lease live for
// what its record says is left, counted from then.
//
// # Rules
//
//  1. Records change by one command at a time (run): decided here, in sequence
//     within the epoch, so decisions need no look at what is in flight. Those of
//     a deposed owner are rejected.
//  2. A keep-alive is answered from memory. If the record, or a checkpoint on its
//     way into it, says that less than everything is left, the whole time is
//     logged first: a successor must not count from less than was promised.
//  3. Whatever is answered from memory is confirmed by a reading inside the read
//     lease that was asked for after the look. A successor begins to serve later
//     than that reading, and counts from then.
//  4. Nothing is revoked early: an owner marks a lease as ended only after such a
//     reading, and the mark is a command of its epoch. A paused clock makes the
//     end late.
//  5. From the mark on the lease never comes back, and nothing new registers.
//     Whoever owns the record sees to it that the rest happens (Endings.Revoke).
//  6. An answer about a lease outside of what the tenure serves is withheld: a
//     split may have given its record away.
//  7. In a standby no time runs (standby.go).
package lessor
