// Command demo runs kvd under load and verifies the results.
//
// Three members run as real processes on loopback, with fsync enabled. Many clients load this
// machine's Debian package index, or a small excerpt if there is none. Meanwhile three watches, one
// through each member, cover all keys, and shards are split at real key boundaries until there are
// at least eight. One member is then killed with SIGKILL during updates, and restarted.
//
// The demo records every put. Each value contains the put's number, so anything that the store
// returns later can be traced to one put. An acknowledged put has a revision. A put that failed may
// or may not have applied, and the watches show which. At the end, the demo checks that:
//
//   - Every acknowledged put is found at its revision, and no put is found twice or at another
//     revision.
//   - Every watch saw every revision once and in order, and all watches saw the same events.
//   - Ranges over all shards at several old revisions match the recorded puts.
//   - No revision is skipped, except for a limited number during the failover after the kill.
//
// It exits with a non-zero code if a check fails. It uses only its own temporary directory and
// loopback.
package main
