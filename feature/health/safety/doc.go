// Package safety decides whether a set of members is safe to stop or remove. Readiness, `kvctl
// status`, `kvctl member safe-to-stop`, member removal, the console, the alert and a member that is
// shutting down all use this package, so they cannot disagree.
//
// [Judge] is a pure function of the raft groups, their voters and the state of each voter. A group
// accepts writes while more than half of its voters are running and caught up. Its data is safe
// while more than half of its voters are running and receiving the log. [Safety.Look] collects the
// voters' states.
//
// # Which replicas count
//
// A replica is caught up if, within one second, it applies everything that the shard's owner had
// applied when the owner was queried. A follower under load with bounded lag therefore counts. A
// follower that is still missing the writes from its downtime does not count, because raft must
// send those writes before the replica can contribute to a quorum.
//
// A member counts only if it responds in time. A member that is connected but unresponsive, such as
// a paused process, does not count. Replicas that are damaged, being rebuilt, paused by a full
// disk, on a hung or very slow disk or not yet voting do not count either.
//
// # Routes
//
// A quorum does not prove that a member can serve its clients. So each member also tries the routes
// of its clients' requests for a sample of the shards: to the owner, to the leases and for a watch
// feed. A failed route is a problem of the status. It fails the member's readiness only if another
// member has no failed route ([Safety.Outdone]), so failed routes never make all members unready.
//
// # Invariants
//
//   - "Safe" is based only on what was observed. A member that did not respond, and any unknown
//     state, count against it. Problems in groups that have no voter on the given members are
//     ignored.
//   - A member is ready only after it has reached a quorum and compared its replicas with their
//     owners. A query that gets no response never makes it ready.
//   - The voters of a shard are those in its descriptor. While a voter is being moved, raft's own
//     membership may differ from the descriptor by that voter. The result holds for both
//     memberships ([Group.holds]), and likewise for a pending promotion in the placement group.
//   - If members were correctly reported as safe, every group keeps more than half of its voters
//     after they are lost. Every acknowledged entry is stored on more than half of the voters, so a
//     remaining voter has it, and raft elects such a voter as leader.
//   - The sequencer's member, which proposes removals, checks them one at a time. Each check sees
//     the result of the previous removal and treats departing members as gone ([JudgeRemoval]). A
//     new sequencer checks against a state that includes everything its predecessor proposed.
//
// # What it must never do
//
// It must never wait longer than a few seconds, no matter which members are down, and it must never
// need a quorum to respond.
package safety
