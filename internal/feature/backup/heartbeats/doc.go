// Package heartbeats stores the heartbeats of a member's idle tenants in one shared file.
//
// A heartbeat is an empty log file that proves that a cluster did not change until a certain time.
// A bucket bills each request, so one file per tenant and minute would make idle tenants expensive.
// The shared file is in the host cluster's backup:
//
//	kvd-tenants/.idle/ID-DAY-RUN.json
//
// ID is the backup ID, DAY the date of the last update, and RUN a random number that identifies the
// member's process. The content is a JSON object that maps the path of each heartbeat, relative to
// the host cluster's target, to its content. That content is an ordinary log file, encrypted like
// the others.
//
// # Invariants
//
//   - A shared file holds no change. If it is lost, corrupt or unknown to a reader, a tenant's
//     backup only appears to end at its last own file.
//   - A heartbeat stays in the file until its writer replaces it or the retention period ends.
//   - Shared heartbeats extend the restorable periods, but never decide whether timelines ran at
//     the same time. A timeline records the end of its parent from the tenant's own files.
package heartbeats
