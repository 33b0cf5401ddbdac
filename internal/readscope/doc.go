// Package readscope tells a replica which keys a serializable read is about to read. The router
// stores the key range in the request's context. The shard's owner then waits only for the
// acknowledged writes to that range, instead of for all acknowledged writes.
package readscope
