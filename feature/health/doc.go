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
// [NewService] serves the status, the versions of the members, and whether members are safe to
// stop. Status and safe-to-stop work without quorum.
//
// # Related packages
//
//	events     the event log of a cluster
//	fitness    whether a member's disk and links are fit for work
//	integrity  the corruption checks
//	safety     whether a member is safe to stop; it also guards shutdowns and member removals
//
// The commands are in cmd/kvctl/healthcmd. server/health.go connects this package to a cluster.
package health
