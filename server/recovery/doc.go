// Package recovery makes the surviving members agree on one recovery from a loss of quorum. It
// serves kvctl recover. Package forcenew computes the plan and rewrites the data.
//
// # Protocol
//
// The member that kvctl calls is the coordinator. It plans with the newest member list that any
// peer has (see host.Roster). After step 1, it delegates to the survivor with the lowest ID, so
// concurrent commands at different members cannot abort each other.
//
//  1. Pause. Every survivor restarts within its process, but starts no replica. It then serves only
//     the recovery, and identifies this pause by a random number.
//  2. Survey. The coordinator collects what the survivors have, and makes the plan.
//  3. Prepare. Every survivor builds its new stores and then saves its order, provided that it is
//     still in the pause in which it was surveyed.
//  4. Decide. The recovery is committed exactly when every survivor has saved its order. Each
//     survivor finds that out by asking the others, so the coordinator is no longer needed.
//  5. Resume. The survivor restarts, and installs a committed order before Raft starts.
//
// # Invariants
//
//  1. No log or store changes between a survivor's survey and the installation of its order.
//  2. A survivor without a saved order may end its pause at any time, and does so if the
//     coordinator is silent or the process restarts. It then never saves an order for that pause,
//     which aborts the recovery for all.
//  3. A survivor with a saved order starts no replica, even after a crash, until it knows the
//     outcome. So the old and the new cluster never run at the same time.
//  4. An abort changes nothing.
//  5. If a survivor dies before any other has learned the outcome, the others wait. They discard
//     the order once a new recovery declares that member lost, which makes its outcome irrelevant.
//
// # What it must never do
//
// It must never continue while a member that was declared lost responds, or while any other member
// does not.
package recovery
