// Package monitor watches the host's disk and network links on behalf of all its clusters, so that
// a tenant needs no timer of its own. It makes an impaired member give up its shards and the
// sequencer, and takes a member out of service that cannot reach a shard's owner. While all members
// are connected, it sends nothing.
package monitor
