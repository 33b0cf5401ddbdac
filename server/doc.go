// Package server assembles a member from its components and shuts it down again. It also keeps the
// member's entry in the member list up to date. Key requests bypass this package; their logic is in
// package router.
//
// # Layout
//
// A member is built from these packages, each of which uses only those before it:
//
//	joining   the identity of the member, and its Kubernetes StatefulSet
//	host      what a process has once: data directory, storage engine, peer port, Raft log
//	cluster   the data path of one cluster, which is the host cluster or a tenant
//	storage   the disk usage of one cluster
//
// Package recovery restores quorum, and recovery/forcenew implements --force-new-cluster. Package
// metrics exports the metrics, and package descriptors budgets the file descriptors.
//
// This package builds the rest on top of them:
//
//	member.go               the member: startup and shutdown
//	service.go              the client API and the operator features of one cluster
//	features.go             the features that every cluster has
//	role.go                 what only the host cluster has
//	tenant.go               this host's member of a tenant; feature/tenant starts and stops it
//	tenant_*.go             what only a tenant has
//	backups.go, health.go   the wiring of the features that need the member's internals,
//	                        like diagnostics.go and standby.go
//	compactor.go            automatic compaction
//	limits.go               the division of rate limits among the members
//	monitor*.go             the checks of the host's disk and links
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
// member.go builds the components from the bottom up. Each component receives its
// dependencies when it is constructed. A call in the other direction is registered before the
// cluster starts (cluster/hooks.go, host/residents.go). The host cluster and the tenants run the
// same code; cluster/options.go lists what differs. A tenant also has no ports, and cannot use what
// would affect its hosts.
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
package server
