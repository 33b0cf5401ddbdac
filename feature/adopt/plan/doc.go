// Package plan decides how the stopped members of an etcd cluster become a kvd cluster, in place.
// It uses no clock, disk or network. Package adopt carries the decisions out, package files changes
// the data directory, and package etcddir reads etcd's files.
//
// Each member repeatedly asks the others for their [Report] and calls [Decide]:
//
//  1. Wait until every voter runs kvd, and the most up-to-date log can be replayed. Nothing has
//     changed yet, so etcd can start again.
//  2. Fence the data directory against etcd. Each fence gets a random ID.
//  3. Once every voter is fenced, the member with the most up-to-date log replays that log into a
//     snapshot file. It stores a [Plan], which names the file and the voters' fences.
//  4. Fetch the file from that member, and store it with the plan.
//  5. Once every member has the plan, build the store from the file, and serve.
//
// The invariants are:
//
//  1. The file has every acknowledged write. The chosen log is at least as up to date as the log of
//     every voter, so it could have won an election.
//  2. A member accepts only a plan that names its current fence. If the operator has undone a
//     fence, etcd may have accepted more writes, and the other members discard the plan.
//  3. No member builds before all have the file. A member that runs kvd therefore proves that the
//     plan is final, and need not serve the file or a report.
//
// Requiring every voter avoids a consensus protocol. tests/model/adopt.pml models the steps.
package plan
