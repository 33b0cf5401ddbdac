// Package space keeps a member from running out of disk space.
//
// It decides when to raise and clear the NOSPACE alarm for this member. There are two causes, which
// are separate alarms in the replicated state:
//
//   - QUOTA: the rows of this member's replicas exceed --quota-backend-bytes. As in etcd, this
//     alarm stays active until it is disarmed.
//   - DISK: a disk that the member writes to has less free space than the reserve, and the
//     cluster cannot do without the member (Config.Needed). This alarm
//     clears automatically once there is enough space again, with a margin so that it does not
//     flap. A file system quota that a write has hit counts as a full disk. If the member is
//     removed, the remaining members clear its alarm.
//
// # Guarantees
//
//   - Requests are rejected before they get a revision, never after.
//   - Writes that need space are rejected on this member as soon as it detects the problem, and on
//     the other members once they have applied the alarm. Deletions, compactions and reads keep
//     working.
//   - In normal operation, a write costs one atomic load, plus one atomic addition if there is a
//     quota.
//   - Rows that compaction has already deleted neither raise the alarm nor bring it back after it
//     is disarmed, because a member reclaims their space before it compares its size with the
//     quota.
//
// [Ballast] covers the case that a disk fills up anyway.
//
// The package must never stop a member, and never free any space other than the ballast and
// compacted data.
package space
