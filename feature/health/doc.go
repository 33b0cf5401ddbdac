// Package health reports cluster health: which members are running, which shards are served,
// what is wrong, and how to fix it. [Health] also implements the checks of /health and /livez.
//
// Each member reports its own state. The member that receives a status request collects these
// reports in parallel, with a timeout of one second each, adds its own view of the cluster, and
// derives the list of problems. The response therefore arrives in time no matter which members are
// down, even without a leader or a quorum. Information that no member reported is marked as
// missing.
//
// The package must never change any state, and a status must never wait for the sequencer.
//
// # MERGED internal feature health
//
// Package health groups the code that evaluates and reports the health of a cluster. Package
// feature describes the subpackages.
//
// It reports the verdicts of feature/health/safety, which also guards shutdowns and member
// removals.
//
// # MERGED internal feature health service
//
// Package service declares the API that reports the health of the cluster, the versions of its
// members, and whether members are safe to stop. Status and safe-to-stop work without quorum.
//
// # MERGED internal disk fsid
//
// Package fsid identifies file systems, so that members can find out whether they share one.
package health
