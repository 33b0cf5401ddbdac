// Package removal keeps a group available when it loses power while a voter is being removed.
//
// Dragonboat stops a replica as soon as it applies its own removal. If the only other voter does
// not know that the removal is committed, it waits forever for the stopped replica's vote. So the
// remaining voter must have the commit index on disk first. Three rules ensure that:
//
//  1. A leader announces the commit of a removal only after it has synced that commit index.
//  2. The leaving replica is not the leader that commits. It gets no vote from a replica whose log
//     is as new as its own, and it ignores a forwarded proposal to remove it.
//  3. Until the commit, a leader sends only entries that it has synced. After a power loss its log
//     is therefore as new as the leaving replica's, and rule 2 applies.
//
// The rules only delay messages, drop proposals and withhold votes, so they cannot affect raft's
// safety. A replica that withholds its vote can win the election itself.
//
// Package logstore keeps a Pending for each replica, and package filter applies the rules.
package removal
