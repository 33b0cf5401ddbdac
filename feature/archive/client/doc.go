// Package client implements the operator procedures for the continuous backup: start, stop,
// verify and rebuild. They use only the client API and the backup's storage. kvctl parses flags and
// prints.
//
// A [Backup] is the catalog of one cluster's files at a target, including its present and former
// tenants. Every procedure that reads a backup goes through it.
//
// # Guarantees
//
//   - [Start] changes all settings of the backup at once, after the members have checked the
//     target.
//   - [Rebuild] stores no progress. It compares the backup with the cluster and applies the
//     difference, so it can be repeated after any failure. It restarts the backup last, and never
//     discards a tenant's data: a tenant that it replaces can be undeleted.
//   - No procedure stops at the first tenant that has a problem.
package client
