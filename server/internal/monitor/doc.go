// Package monitor watches the host's disk and network links on behalf of all its clusters, so that
// a tenant needs no timer of its own. If the member has a slow disk or a bad link, the monitor
// makes it hand over its shards and the sequencer. If the member cannot reach a shard's owner, the
// monitor takes the member out of service by failing its health checks. While all members are
// connected, the monitor sends no messages.
package monitor
