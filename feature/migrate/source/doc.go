// Package source reads a live etcd or kvd cluster through the regular client API: first its state
// at one revision, then every change after it.
//
// # Usage
//
//  1. Open takes a stock client and the keys to read, by default all of them.
//  2. State reads the current revision R. Keys returns the keys at R in key order, page by page,
//     starting at any key. Alternatively, Save downloads the whole store as a snapshot file, with
//     its history, leases, users and roles at one revision. Package backup/etcdfile reads that
//     file.
//  3. Follow delivers each revision from R+1 on.
//  4. Leases lists the leases and their remaining TTLs. Auth reads users, roles and permissions,
//     including password hashes, and FollowAuth reports their changes.
//
// # Guarantees
//
//   - Each change is delivered exactly once and in order, with every event of its revision, despite
//     lost connections, member restarts and leader changes. A revision that is too large for memory
//     is delivered in parts, which are marked as such.
//   - etcd's gRPC proxy can lose events of a watch that is behind. Follow reads them again if it
//     covers all keys of an etcd, whose revisions are consecutive. Otherwise it cannot tell.
//   - Failed requests are retried until the context ends. Only permanent failures are returned: a
//     missing permission, a different cluster behind the endpoints (OtherClusterError), or history
//     that the source has compacted (CompactedError), after which the copy must restart at State.
//   - Memory is bounded by one page of keys, or by one watch message and 64 MiB that were read
//     ahead. A slow consumer of Follow slows down the stream, and the source keeps the history on
//     its disk in the meantime.
//
// The other migration tools also use this package's retries (retry.go), and its handling of
// encoded gRPC messages (verbatim.go).
//
// # What it must never do
//
// It must never write to the source.
package source
