// Package admincmd implements the commands that change a cluster's layout and configuration:
//
//   - `kvctl shard` lists and changes shards.
//   - `kvctl cluster` manages settings and shows versions.
//   - `kvctl limit` changes rate limits, and lists them with their current usage.
//   - `kvctl recover` restores quorum. It must never start a recovery before it has printed the
//     plan and obtained the operator's consent.
package admincmd
