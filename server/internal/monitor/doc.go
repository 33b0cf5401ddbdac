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
package monitor
