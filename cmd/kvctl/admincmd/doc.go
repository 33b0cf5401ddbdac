// Package admincmd implements `kvctl shard`, which lists and changes shards, and `kvctl cluster`,
// which manages settings and shows versions.
//
// # MERGED internal feature ratelimits cli
//
// Package cli implements `kvctl limit`, which changes rate limits and lists them with their current
// usage.
//
// # MERGED internal feature recovery cli
//
// Package cli has the command kvctl recover. It prints the plan and obtains the operator's consent.
// It must never start a recovery without having printed the plan.
package admincmd
