// Package readscope tells a replica which keys a serializable read is about to read. The router
// stores the key range in the request's context. The shard's owner then delays the read only if
// acknowledged writes to that range may not have been applied yet.
package readscope
