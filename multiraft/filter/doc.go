// Package filter drops, adds and changes raft messages on their way between Dragonboat and the
// network. kvd does not fork Dragonboat, so this is where it adjusts Dragonboat's behavior.
//
// list.go has the ordered list of all filters, each with its reason. A [Chain] applies the list to
// incoming messages, and one [Link] per connection applies it to outgoing messages.
//
// # Safety
//
// Raft tolerates lost, delayed and repeated messages, so a filter may drop or delay any message.
// The only messages that filters add are heartbeats and heartbeat responses that carry neither a
// ReadIndex request (the Hint field) nor a commit index. They say that a replica is alive, and
// never confirm a read or an entry.
//
// # Cost
//
// Every raft message passes through the list. Filters work in place, and allocate only to add a
// message or to remember a new group. Only awaitSync may block.
//
// # Messages from other sources
//
// Package multiraft sends local replicas some messages that do not depend on traffic, and that
// bypass the list: ticks (clock.go, failover.go, restart.go) and requests to campaign
// (campaign.go).
package filter
