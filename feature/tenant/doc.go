// Package tenant runs additional, isolated clusters (tenants) on the members of the host cluster.
// A tenant is a complete cluster, and its record calls its members seats. This package manages the
// relation between tenants and hosts.
//
//	admin.go, settings.go    the TenantAdmin API, which service.go declares
//	clientca.go              validating a tenant's CA, and keeping it invalid in other clusters
//	certificates.go          warnings about expiring certificates and missing names
//	hostaccess.go            keeping a host cluster without authentication from exposing tenants
//	closed.go                keeping clients out of tenants that have no access control
//	restore.go               restoring from a snapshot: the coordinator and each initial member
//	purge.go                 on the host cluster's sequencer: purging
//	members.go               on a tenant's sequencer: membership changes that follow the record
//	supervisor.go, local.go  on each host: starting, stopping and removing local tenant members
//	routing.go, forward.go   on each host: routing client connections to tenant members
//	ports.go                 on each host: the tenants' ports, and keeping them across restarts
//	domains.go               detecting hosts whose tenant flags differ, or have changed
//	survey.go, status.go     tenant health, and operations without progress
//	safety.go                how stopping a host affects the tenants
//	without_quorum.go        running and saving tenant members on a host that cannot catch up
//	readiness.go             whether a host has received its tenants' data
//
// There is no job queue. The desired state of a tenant is its record in the host cluster's
// placement group, and the responsible member derives the next step from that record. A crash
// therefore loses nothing, and every step is idempotent.
//
// Only the host cluster serves TenantAdmin, so its methods are charged to no tenant.
//
// # Invariants
//
//   - A connection belongs to one tenant, and only that tenant's servers read its requests. It is
//     closed when the seat sees a change of the tenant's access settings (the record's
//     door_version). It passes no data once the seat sees that the tenant is closed.
//   - The host cluster never serves a name below the tenant domain of any member that it knows of.
//   - A certificate identifies a user only if the tenant's own CA has signed it.
//   - A host stores at most one seat of a tenant. It deletes the data only when the record no
//     longer has that seat, and never based on an older cluster state than it has already acted on.
//     It deletes the Raft logs before the directory, so that a leftover directory shows that the
//     deletion is unfinished.
//   - A seat is marked as gone only after the tenant has removed the member and all its replicas.
//   - A seat on a learner is a learner of its tenant, and stays joining until its host is promoted.
//   - A restored tenant serves only after all its initial members have loaded the snapshot.
//   - A deleted tenant is purged automatically only if a majority of the hosts' wall clocks show
//     that its retention has ended, and the sequencer's clock has shown that for the duration
//     purgeGrace.
//   - A port that a tenant has given up is assigned again only if the caller selects it.
//
// # Constraints
//
// A failure of one tenant must never exit the process or stop the host cluster. A cluster without
// tenants pays for no more than one idle goroutine.
//
// # Design decisions
//
//   - A connection is assigned to a tenant before any request is read, by its port or by the name
//     in its first bytes. TLS ends at the host that accepts the connection, and that host verifies
//     the client's certificate against the tenant's CA. A host without a member of the tenant
//     forwards the decrypted bytes and the verified identity over the peer port. Hosts trust each
//     other here, as they do for Raft.
//   - Every method of the client port has a policy: how it counts against a tenant's traffic, what
//     bounds its disk use, and whether it is audited. api/methods.go has the policies of etcd's
//     methods, and each feature declares its own. A member does not start if a feature's method has
//     no policy.
//   - The host cluster decides where tenant members run, and the tenant manages its own membership.
//     The tenant's sequencer adds and removes members until they match the tenant's record, with
//     the same steps as any cluster. The record drops a member only after the tenant has. A member
//     ID is the tenant's cluster ID plus the member's position in the record, so no coordination is
//     needed to assign it.
//   - A move does not wait for the new member to become a voter. With three zones, a fourth voter
//     would unbalance the zones and is never added. The old member is therefore removed once the
//     new one has caught up as a non-voter.
//   - A running tenant does not depend on the host cluster, apart from its record, of which each
//     host has a copy.
//   - A deleted tenant keeps running without clients. A stopped tenant could not move its members
//     to other hosts. Replacing hosts during the week in which the tenant can be undeleted would
//     then either lose the tenant's data or be blocked.
//
// # Related packages
//
//	client      makes the tenants of a cluster match their definitions
//	groups      a tenant's share of the hosts' Raft instance and connections
//	tenantspec  the definitions of tenants
//
// The placement group stores the tenants (placement/clusterstate/tenants.go), placement/scheduler
// chooses their hosts, and server/tenant.go assembles a tenant member. The commands are in
// cmd/kvctl/tenantcmd.
package tenant
