// Package server assembles a member from its components and shuts it down again. It also keeps the
// member's entry in the member list up to date. Key requests bypass this package; their logic is in
// package router.
//
// A member is built from these internal packages, each of which uses only those before it:
//
//	joining    the identity of the member
//	host       what a process has once: data directory, storage engine, peer port, Raft log
//	cluster    the data path of one cluster, which is the host cluster or a tenant
//	serving    the client API and the operator features of one cluster
//	monitor    the checks of the host's disk and links
//	seat       this host's member of a tenant; package tenants starts and stops it
//
// # Startup order
//
//  1. The host opens the data directory, the storage engine, the peer port and the Raft log.
//  2. The host cluster opens its placement replica, its data path and its client ports.
//  3. Other members may now connect. The placement group runs, and the other components run after
//     the startup barrier (package version). A member is ready once the sequencer has responded to
//     it and it has published its client URLs.
//  4. Tenant members start once the member is ready. They stop before the host cluster.
//
// # Shutdown order
//
//  1. The member notifies the other members (placement/leave.go), which stop handing it ownerships.
//  2. The client API stops accepting requests.
//  3. The member's shards are released to other replicas.
//  4. The sequencer is released, after the shards of all members that are stopping at the same
//     time. The shards are then released again, because a handover may have been in flight.
//  5. The router sends a final message to each of the other members (Router.Farewell). Each
//     of them then knows that its unanswered requests were not executed.
//  6. The replicas, Raft log, mesh, storage engine and data directory are closed.
//
// No data is lost if the process dies during shutdown. A graceful shutdown only saves the other
// members an election and avoids skipping revisions.
//
// # Wiring
//
// server/member.go builds the components from the bottom up. Each component receives its
// dependencies when it is constructed. A call in the other direction is registered before the
// cluster starts (cluster/hooks.go, host/residents.go). The host cluster and the tenants run the
// same code; cluster/options.go lists what differs. Package forcenew implements
// --force-new-cluster. The features are declared in feature. Packages health, storage and
// backups implement the parts that need the member's internals.
//
// # Lock order across packages
//
// Take locks only in this order. Never hold a lock across a network, Raft or client stream call. If
// such calls must not overlap, use a semaphore whose waiters can be canceled.
//
//  1. shard/manager: the replica table
//  2. router: a peer's pending calls
//  3. shard: the committer, then the tenure (pipeline queue, in-flight accounting)
//  4. shard/latch: the latch table
//  5. placement: the sequencer (check and increment under one lock)
//  6. watch: the hub, then the watch group, then the stream
//  7. mvcc: publication of an applied batch
//  8. multiraft/peer: a connection's pending buffer
//
// Apply runs on one goroutine per Raft worker and waits only for the disk. It publishes a batch to
// the store (7), notifies the shard owner's tenure (3, 4) and then the watch hub (6). The numbers
// refer to the list of locks, and a tenure is the state of one period of ownership. Apply releases
// each lock before it takes the next.
//
// # MERGED server compactor
//
// Package compactor compacts history automatically, by age or by number of revisions, as configured
// by etcd's --auto-compaction-mode and --auto-compaction-retention.
//
// # Guarantees
//
//   - In periodic mode, a revision is compacted only after it has been observed to be at least as
//     old as the retention. Compactions run once per retention period, and at least once per hour.
//   - In revision mode, every five minutes the revisions that are more than the retention behind
//     are compacted.
//   - Only the owner of the placement group compacts, so each compaction runs once per cluster. All
//     members sample revisions, so the retention period does not restart when the owner changes.
//   - A failure is logged once and retried with the next sample.
//
// It must never compact based on a wall clock. Ages are measured on this member's monotonic clock.
//
// # MERGED server internal backups
//
// Package backups connects package backup and feature/archive with one cluster. It holds
// only the wiring, and hides replicas that have diverged.
//
// # MERGED server internal health
//
// Package health connects feature/health to a running cluster and its host.
//
// # MERGED server internal monitor
//
// Package monitor watches the host's disk and network links on behalf of all its clusters, so that
// a tenant needs no timer of its own. If the member has a slow disk or a bad link, the monitor
// makes it hand over its shards and the sequencer. If the member cannot reach a shard's owner, the
// monitor takes the member out of service by failing its health checks. While all members are
// connected and this host has disk space, the monitor sends no messages.
//
// # Full disks
//
// A host below its disk reserve decides for each Raft group, from the other hosts' reports:
//
//  1. If the other voters form a quorum with space, the local replica hands its shard over and
//     pauses. Its log stops growing, so the reserve stays free and no disk write blocks. Placement
//     groups never pause, so the member keeps routing requests and dropping replicas.
//  2. Otherwise the host is needed, and package space raises the NOSPACE alarm. A host that is
//     close to its reserve does not count as having space. Disks that fill together therefore stop
//     the writes while all replicas are current.
//  3. A paused replica resumes when space returns, or when the other voters cannot commit without
//     it. If two hosts pause at once, each sees the other's report and resumes.
//  4. If a shard lacks a quorum for a while and the missed data does not fit, the replica gives up
//     its store and only votes, like a corrupt one. Clients can then read and delete again. The
//     snapshot that it skips was committed by a quorum without it, and its log keeps all later
//     entries. A voter that returns can therefore catch up from that log alone.
//
// Rule 4 applies only to copies. If the leader still has the missed log entries, the replica must
// store them before the shard can commit again. If they fill the disk, they block the log that all
// groups on the host share, and reads fail until space or the other voter returns.
//
// Another program can use up the reserve too, and block the log. The host then asks other members
// which of its replicas have moved away, and deletes those.
//
// To Raft, a pause is only message loss. A wrong decision can therefore delay or reject requests,
// but every acknowledged write is in the logs of a quorum.
//
// # MERGED server internal seat
//
// Package seat assembles this host's member of a tenant, which the code calls a seat. A seat
// consists of a cluster's data path and its client API. It is built by the same code as the host
// cluster, but with different cluster.Options. Package tenantnode decides when seats start and
// stop.
//
// # MERGED server internal serving
//
// Package serving builds the client API and the operator features of one cluster on top of its data
// path (package cluster). It is the same for the host cluster and for tenants, except that a tenant
// has no ports and cannot use what would affect its hosts.
//
// # MERGED server limits
//
// Package limits enforces rate limits across all members. It passes the configured limits to
// package admission/limit on each member, and divides each limit among the members according to
// their demand.
//
// While its clients use a limit, a member asks the sequencer's member for its share four times per
// second. Otherwise it sends nothing. A member keeps its share until it receives a new one, no
// matter which members are down.
package server
