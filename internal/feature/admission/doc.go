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
//   - a memory budget (package internal/room);
//   - a limit on concurrency. A request that has passed such a stage holds a concurrency slot,
//     which is called a turn ([Turn]).
//
// The host cluster's requests wait only for rate limits and for response memory.
//
// # Invariants
//
//  1. A request waits only for an operator's limit, or for memory or turns that other requests
//     hold. Turns are not rate limited, so requests wait for a turn only while others are running.
//  2. A request waits for request memory, then for response memory, then for a turn. It gives up
//     its turn before it waits for anything else. It never waits for a kind of memory of which it
//     already holds some. So requests cannot deadlock.
//  3. A request never waits for a turn while it reads, because it holds snapshots and latches then.
//     Every read begins as a small request. If it turns out to be large and no turn is free, the
//     attempt is discarded before it has any effect, and repeated in a turn.
//  4. Small requests, large reads, large writes and stream messages have separate queues. So a
//     tenant's writes never wait for a turn behind its reads. Keep-alives take no turns.
//  5. Tenants get turns round-robin. A turn stops counting toward the host-wide limit after a short
//     time, so requests that hang, or clients that do not read, cannot block other tenants.
//
// # Protecting neighbors
//
// The Go scheduler and the kernel know nothing about tenants, so the only way to favor a small
// request is to leave a CPU free for it. Each queue therefore has two limits. The wide limit is
// enough to saturate the host. The narrow limit leaves CPUs and disk bandwidth free, and applies
// only while another tenant is protected.
//
// A tenant is protected, meaning that the other tenants (its neighbors) are throttled in its favor,
// while it has a small request in flight. This requires that one of its small requests was recently
// slow, and that it is not a busy tenant itself. Protection also continues through short gaps
// between frequent requests. So a busy tenant loses throughput in proportion to how much its
// neighbors use the host, and loses none if they are not delayed.
package admission
