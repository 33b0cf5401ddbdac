// Package admission decides whether a client's request may run, and when. etcd's services use it,
// and so must every feature that reads or writes keys for a client. [Control] checks permissions
// and alarms. A [Request] then passes through a series of stages, at each of which it can wait or
// be rejected. When it ends, it releases the resources that it acquired.
//
// # Stages
//
// The constants of type [Stage] list the stages in order, and the table stages has their
// exemptions and timeouts. A stage enforces one of three things:
//
//   - a rate limit that an operator has set (package api/limit);
//   - a memory budget (package internal/admission/memlimit);
//   - a limit on concurrency. A request that has passed such a stage holds a concurrency slot,
//     which is called a turn ([Turn]).
//
// The host cluster's requests wait only for rate limits and for response memory.
//
// # Invariants
//
//  1. A request waits only for an operator's limit, or for memory or turns that other requests
//     hold, or while a neighbor is protected (see below). Large writes get fewer turns for a while
//     after a neighbor was delayed, but only if the disks and links are fast enough for those turns
//     to use all CPUs. They also get fewer turns while their tenant is far ahead of another busy
//     writer ([Tenant.admitWriteLocked]).
//  2. A request waits for request memory, then for response memory, then for a turn. It gives up
//     its turn before it waits for anything else. It never waits for a kind of memory of which it
//     already holds some. So requests cannot deadlock.
//  3. A request never waits for a turn while it reads, because it holds snapshots and latches then.
//     Every read begins as a small request. If it turns out to be large and no turn is free, the
//     attempt is discarded before it has any effect, and repeated in a turn.
//  4. Small requests, large reads, large writes and stream messages have separate queues. So a
//     tenant's writes never wait for a turn behind its reads. Keep-alives take no turns.
//  5. Waiting tenants share the turns equally. A turn stops counting toward the host-wide limit
//     after a short time, so requests that hang, or clients that do not read, cannot block other
//     tenants.
//
// # Protecting neighbors
//
// The Go scheduler and the kernel know nothing about tenants, so small requests are fast only if
// large ones leave room for them. Each queue therefore has two limits. The wide limit is enough to
// saturate the host. The narrow limit applies while another tenant is protected. During that
// time, large reads also yield their CPUs often, large writes are paced ([writePace]), and the
// process runs more threads than it has CPUs ([process.WantSpareProcs]). Flushes and compactions
// slow down too ([Host.Protecting]), and so do large writes to the Raft log ([Host.Throttled]).
//
// A tenant is protected, meaning that the other tenants (its neighbors) are throttled in its favor,
// while it has a small request in flight. This requires that one of its small requests was recently
// slow, and that it is not a busy tenant itself. Protection also continues through short gaps
// between frequent requests. So a busy tenant loses throughput in proportion to how much its
// neighbors use the host, and loses none if they are not delayed.
//
// A request also depends on the hosts of the tenant's sequencer and replicas. So a host on which a
// tenant stays protected tells the tenant's other hosts to protect it too ([Tenant.Announce]).
package admission
