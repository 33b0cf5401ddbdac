// Package removal keeps a Raft group available if it loses power while a voter is being removed.
//
// Dragonboat stops a replica as soon as the replica applies its own removal. If the only other
// voter does not know that the removal is committed, it waits forever for the stopped replica's
// vote. So the remaining voter must have the commit index on disk first. Three rules ensure that:
//
//  1. A leader announces the commit of a removal only after it has synced that commit index.
//  2. The leaving replica must not commit its own removal as the leader. So a replica does not vote
//     for the leaving replica unless that replica has the newer log. The leaving replica also
//     ignores a forwarded proposal to remove it.
//  3. Until the removal is committed, a leader sends only entries that it has synced. After a power
//     loss, the leader's log is therefore as new as the leaving replica's log, so the leader does
//     not vote for that replica (rule 2).
//
// The rules only delay messages, drop proposals and withhold votes, so they cannot affect Raft's
// safety. A replica that withholds its vote can win the election itself.
//
// Package logstore keeps a Pending for each replica, and package filter applies the rules.
package removal
