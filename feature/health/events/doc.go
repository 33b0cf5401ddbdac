// Package events records what happens in a cluster, and lists it for operators. Package eventlog
// stores the events.
//
// Only one member records each event, so that the combined logs contain it once:
//
//   - The leader records changes of the cluster state, and lost and returned members.
//   - The leader also records when the problems of the status begin and end, whatever their kind.
//     Without a leader, the connected member with the lowest ID does.
//   - A scheduler or a shard's owner records its own decisions.
//   - Each member records its own start, shutdown and loss of quorum.
//
// The member sends the event to the others, and sends it again to those that it could not reach.
// After a start, and on becoming the leader, a member also copies events from others. Listing
// queries all members, so it depends on neither.
//
// Each tenant has its own log, which names no other tenant.
package events
