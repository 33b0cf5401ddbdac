// Package replay writes the revisions of one store into another through the regular client API. It
// has two uses:
//
//   - [RunRollback] keeps a stock etcd in sync with the kvd cluster that replaced it, so that a
//     migration can be rolled back. rollback.go lists the requirements and limitations.
//   - [CopyPrefix] copies the keys under one prefix to another cluster, and keeps the copy in sync.
//     prefix.go lists the guarantees.
//
// Both convert a revision's events into transaction operations (ops.go). Any number of operations
// fits into one transaction despite the server's operation limit: the limit applies to the sum of
// the widths of all nesting levels, so a few levels hold very many operations.
//
// Both mirror the leases that keys are attached to (leases.go). The destination's leases have the
// same IDs and TTLs, and stay alive for as long as the source's do.
package replay
