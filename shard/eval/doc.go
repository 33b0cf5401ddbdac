// Package eval implements the semantics of etcd's requests. It evaluates Range, Put, DeleteRange
// and Txn against a consistent view of the keys, and returns the response and the request's effects
// (full values and tombstones). It is pure: the revision is not known yet, and it never writes or
// waits.
//
// # Guarantees
//
//   - Effects are complete. Applying them needs no reads, so replicas never consult older versions
//     and cannot diverge. The exception is a large range delete, which yields bulk deletes if the
//     Reader is a [BulkDeleter].
//   - A request without effects is a read, whatever its type. A failed compare or a delete that
//     matches nothing does not consume a revision.
//   - As in etcd, all compares of a transaction, including nested ones, see the state before the
//     transaction, and its ranges see its own earlier writes. Validation (future or compacted
//     revisions, ignore_value for a missing key) runs first and fails the whole transaction.
//   - As in etcd, a request puts a key at most once, and may delete the key before and after the
//     put.
//
// The revision of the request's own writes is unknown during evaluation. [Result.Finish] fills it
// into the response once it is assigned.
//
// An [OverlayReader] lets a request see writes that are ordered before it, but are not in the store
// yet. Competing writes use it to share a commit. Writes that have no revisions yet get
// placeholders ([ProvisionalRevision]), which are replaced once the revisions are assigned
// ([AssignedRevisions]).
//
// The semantics follow etcd's documentation of etcdserverpb.KV and the behavior of etcd v3.7
// (package etcdserver/txn).
package eval
