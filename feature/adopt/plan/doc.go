// Package plan decides how the stopped members of an etcd cluster become a kvd cluster, in place.
// It uses no clock, disk or network. Package adopt carries the decisions out, package files changes
// the data directory, and package etcddir reads etcd's files.
//
// Each member repeatedly asks the others for their [Report] and calls [Decide]:
//
//  1. Wait until every voter runs kvd. A member also asks those that have asked it, because its
//     own log may list no current member.
//  2. Compare the voters' data and logs, pair by pair. The source is the member with the most
//     up-to-date log, apart from those whose data differs from a majority's, or whose applied
//     index a majority puts in doubt.
//  3. Wait until every voter has disk space for the source's file, and the source's log can be
//     replayed. Nothing has changed yet, so etcd can start again.
//  4. Fence the data directory against etcd. Each fence gets a random ID.
//  5. Once every voter is fenced, the source replays its log into a snapshot file. It stores a
//     [Plan], which names the file and the voters' fences.
//  6. Fetch the file from the source, and store it with the plan.
//  7. Once every member has the plan, build the store from the file, and serve.
//
// The invariants are:
//
//  1. The file has every acknowledged write. The chosen log is at least as up to date as the logs
//     of a majority of the voters, so it could have won an election.
//  2. A member accepts only a plan that names its current fence. If the operator has undone a
//     fence, etcd may have accepted more writes, and the other members discard the plan.
//  3. No member builds before all have the file. A member that runs kvd therefore proves that the
//     plan is final, and need not serve the file or a report.
//  4. The source belongs to a majority in which no two members differ. Every other voter differs
//     from a majority, and its log shows that it has the same Raft history. Otherwise no member
//     fences: a majority cannot tell which of two histories the operator wants.
//
// Requiring every voter avoids a consensus protocol. tests/model/adopt.pml models the steps.
package plan
