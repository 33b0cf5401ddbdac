// Package migrate is the server side of a standby: a cluster that replicates the history of another
// cluster (its source) under the same revisions, until it is opened at the cutover.
//
// It also holds the rules that a member applies while its cluster is the source or the destination
// of a migration: the health and metrics of a standby, no snapshots of an incomplete copy, and no
// lease renewals or stale reads after another cluster has taken over.
//
// # Responsibilities
//
//   - A migration tool reads the source and writes to the standby through [Standby]. The tool keeps
//     no state: a new run asks the standby for its progress and continues from there.
//   - The placement group (placement/clusterstate, standby.go) records the source, the tool's
//     session and the revision reached. The sequencer reports that revision to every read, and
//     assigns no new revisions.
//   - The shard owners write their part of the history under the source's revisions (History in
//     shard.Replica). A shard's last revision shows how much of the history the shard has written.
//
// # Rounds
//
// The standby writes the history in batches, called rounds. A round holds everything that the tool
// has sent by the time the previous round ends. Its leases are written first, and then its events
// go to all shards in parallel. When every shard has written its part, the placement group advances
// to the round's last revision. Only then do reads see any of it, so each revision becomes visible
// atomically. A lost round is sent again, and has no effect on shards that already have it.
//
// # Initial copy
//
// The initial copy is written in the same way: the tool sends the key versions in a snapshot of the
// source, in revision order. That history has gaps up to the source's compaction revision. The
// standby cannot serve reads until it has reached that revision. The same applies if a standby has
// fallen so far behind that the source has compacted the next revisions. In that case the tool also
// deletes the keys that the source no longer has.
//
// # Following without kvctl
//
// [Follower] runs the same tool on the leader, over an in-process connection. Such a standby keeps
// history and has a continuous backup; placement/clusterstate/follower.go has its invariants. The
// leader starts a session only if no other has begun since it looked, and leaves kvctl's session
// alone while that shows signs of life. It measures the lag on its own clock and reports it with
// its status, so a standby that is current and idle writes nothing.
//
// # Opening
//
// At the cutover, a new replication session starts, so that nothing from the previous session is
// accepted anymore. Each shard confirms that it has no writes of that session in flight. The
// placement group then ends standby mode, and the sequencer continues after the source's last
// revision.
//
// # After another cluster has taken over
//
// The other cluster accepts no write before the alarm alarmid.Cutover is committed here. If the
// alarm is absent at any time after a read has arrived, the read has therefore missed no write that
// completed before its arrival. [Replacement] checks that for every linearizable read, and [Leases]
// for every renewal. Watches end when the member applies the alarm. The migration's own tools are
// exempt (reqctx.AcceptStale), because they need the final state.
//
// # Restoring a backup
//
// [Restorer] uses the same path with a backup as the source, but without rounds. Each key range
// receives its own history in revision order, independently of the others, and the placement group
// stays at the first revision. The cluster serves no client until one entry sets the revision, the
// compaction revision and the users, and ends standby mode. All sessions of a restore write the
// same data, so a late write of an earlier session has no effect.
//
// # Imports are client input
//
// A tenant's root user may restore and migrate into the tenant, and the hosts do not trust that
// user. An import therefore gets the checks (checks.go), the memory budget (intake.go), the quota
// and the turns of ordinary requests. An administrator of the host cluster is exempt from the
// limits that could keep a tenant's backup from being restored.
//
// # What it must never do
//
//   - Report a revision as reached while a shard is missing it.
//   - Let a standby continue with a different source.
//   - Buffer more than the current round and the data waiting for the next one.
//
// # Related packages
//
// [NewService] serves the API of a standby. The subpackages are the tools behind `kvctl migrate`
// (cmd/kvctl/migratecmd) and `kvd proxy`. They use only the client API of both clusters.
//
//	source  reads a live etcd or kvd cluster
//	client  replicates the source to a standby, and cuts over
//	fence   blocks the writes of a cluster
//	replay  writes revisions through the client API, for rollbacks and copies of a prefix
//	proxy   keeps clients running during a cutover
package migrate
