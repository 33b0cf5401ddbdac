// Package watch delivers the events that replicas apply to client watches. There is one Hub per
// member, one Stream per client call, and any number of watches per Stream.
//
// # Guarantees
//
// Every watch receives exactly the events in its range from its start revision on, in revision
// order, without duplicates or gaps. The events of one revision are never split across responses,
// unless the client asked for fragments. A progress notification for revision R is sent only after
// all events up to R. This holds for any number of shards, and across splits, moves, owner changes,
// replicas that jump ahead by installing a snapshot, and clients that stop reading for a while. A
// watch ends only when its client cancels it, or when the history it needs has been compacted, in
// which case the client is notified. In a tenant, a watch is also canceled if the previous values
// of one revision do not fit in memory.
//
// # How it works
//
//   - The user key space is divided into segments ([segment]). Each segment has one source: the log
//     of a local replica, or a stream of events from another member (a feed, which follows the
//     shard's owner). A segment tracks its resolved revision: no more events at or below that
//     revision can appear in its span. It also holds recent events in a ring buffer that all
//     watches share. The table of segments ([topology]) is immutable. A split replaces segments
//     with new ones that continue where the old ones ended, so positions refer to spans and never
//     to shard IDs.
//   - Previous values (prev_kv) come from the ring buffer if it still has the key's previous event,
//     and otherwise from the store. They count toward the buffer's limit (ring_prevs.go).
//   - A group delivers events to all watches whose ranges touch the same segments, up to the
//     revision that all those segments have resolved. For a single segment, that is everything
//     applied. For several segments, events are merged by revision. There is no global sorter.
//   - Revisions are dense, and each belongs to one transaction. So if this member receives every
//     revision from a replica or a feed, the revisions alone prove that no older event can still
//     arrive ([revisionTracker]).
//   - The events of a parallel commit are delivered as soon as the local replicas have applied all
//     of its parts, before any store has them ([stagedParts]).
//   - The remaining cases are resolved on demand by querying the shard's owner ([resolver]). The
//     response counts for the span that the owner named, if the generations match, and only after
//     the replica that feeds the segment has applied what the owner had applied. Owners are queried
//     only while a watch is waiting.
//   - A watch can fall behind because of an old start revision, a ring buffer that has moved on, or
//     a client that did not read. Such a watch reads history in bounded chunks as part of a cohort
//     (a catch-up group), and then joins its live group at an exact revision, under that group's
//     lock. A cohort on several segments reads ahead in each of them ([historyReader]).
//     History that many cohorts read is loaded into the ring buffer ([backfill]).
//
// # What it must never do
//
//   - Block a replica. Sink calls take only locks that are held briefly, and never wait for the
//     disk, the network or a client.
//   - Use an owner's response for a different span, or before its raft index is applied locally.
//   - Count a revision as complete before all of its events have reached their segments.
//   - Rely on a later write to wake a group. Code that discards or satisfies a group's request to
//     an owner must wake the group.
//   - Drop an event because a queue is full.
//   - Read the store of a segment that has ended, because its data may be gone.
//
// # Lock order
//
// Hub.staged, Hub.mu, Hub.groups, group.mu of a live group, group.mu of a cohort, Stream.mu,
// resolver.mu, source.mu (by shard, then by serial), segment.mu. The locks feeds.mu and
// scheduler.mu and the goroutine counters are leaves.
//
// # How the guarantees are checked
//
// Every build stops the member before it would deliver a revision twice, out of order or after its
// progress notification (Hub.fail). Assertions check the invariants of segments, the topology and
// groups, and the index of an owner's response (invariants.go). A missing event cannot be detected
// locally. TestHubMatchesReferenceModel and the simulator's history check cover that, as do the
// test scripts slow (a full queue), split_answer (a response for another span) and moved in
// testdata.
package watch
