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
//   - a rate limit that an operator has set (package admission/limit);
//   - a memory budget (package internal/memlimit);
//   - a limit on concurrency. A request that has passed such a stage holds a concurrency slot,
//     which is called a turn ([Turn]).
//
// The host cluster's requests wait only for rate limits and for response memory. During an
// overload, a [Shedder] rejects some of its writes (overload.go).
//
// # Invariants
//
//  1. A request waits only for an operator's limit, or for memory or turns that other requests
//     hold, or while its tenant is throttled (see below). Large writes also get fewer turns while
//     their tenant is far ahead of another busy writer ([Tenant.admitWriteLocked]).
//  2. A request waits for request memory, then for response memory, then for a turn. It gives up
//     its turn before it waits for anything else. It never waits for a kind of memory of which it
//     already holds some. So requests cannot deadlock.
//  3. A request never waits for a turn while it reads, because it holds snapshots and latches then.
//     Every read begins as a small request. If it turns out to be large and no turn is free, the
//     attempt is discarded before it has any effect, and repeated in a turn.
//  4. Small requests, large reads, large writes and stream reads have separate queues. So a
//     tenant's writes never wait for a turn behind its reads. Keep-alives take no turns.
//  5. Waiting tenants share the turns equally. A turn stops counting toward the host-wide limit
//     after a short time, so requests that hang, or clients that do not read, cannot block other
//     tenants.
//
// # Throttling
//
// The Go scheduler and the kernel know nothing about tenants, so small requests are fast only if
// large ones leave room for them. The normal limit of each queue is enough to saturate the host. It
// is lowered (throttle.go) only if both of these hold:
//
//   - The host is short of CPU, disk or memory ([pressure.Short]).
//   - A tenant that sends small requests steadily, and is not busy itself, has seen much more than
//     its usual latency. The usual latency includes slow links and disks.
//
// So a tenant that is alone, or has only light neighbors, may use the whole host. Throttling ends
// at most two seconds after the last delay.
//
// A request also depends on the hosts of the tenant's sequencer and replicas. So a delayed tenant
// tells its other hosts ([Tenant.Announce]), and each of them checks its own pressure.
package admission
