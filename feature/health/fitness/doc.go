// Package fitness decides whether a member should own shards and the sequencer, so that one bad
// network link or one slow disk affects only that member.
//
// A member is impaired if its Raft log syncs slowly ([Disk]) or if it has no direct connection to
// the sequencer. An impaired member hands its shards over to a member that is clearly healthier
// ([Member.Relieves]). Every other handover, such as one to a shard's preferred owner or to the
// sequencer's member, waits until the target is healthy enough ([Member.Accepts]). Both decisions
// use the target's own health report, so ownership never moves back and forth: a member that would
// give a shard away does not accept it from a healthy member. If all members are impaired, no shard
// moves. Shards do keep moving if the members' disks are slow in turn. To make that less frequent,
// a disk that is slow repeatedly takes longer to count as healthy each time. Nothing is handed to
// a member while it waits for its disk, which may hang.
//
// Correctness never depends on this package. It only chooses among safe owners.
package fitness
