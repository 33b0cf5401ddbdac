// Package replication has the calculations on replicas that the schedulers and the health checks
// share: what forms a quorum (quorum.go), how many replicas a shard has by default
// (default_count.go), and where replicas fit. It is pure.
//
// A [Capacity] accounts for the space on a cluster's members. It reports how much more the cluster
// can hold, and which moves of replicas and tenant members make good use of the space. The
// schedulers of shards and of tenants both use it, so they never work against each other.
//
// # Fullness
//
// Each file system and each quota has a fullness from 0 to 1: its data, divided by its data plus
// its free space. Raft logs, ballast and the files of other programs are not data. They make the
// disk look smaller. Members on one file system share its fullness.
//
// # Invariants
//
//   - No copy takes the space that its receiver keeps for writes. [Capacity.Fits] defines that
//     space, and includes the receiver's own check.
//   - The repair of members that are down leaves half of the space that was free before the outage
//     (see [Capacity.MayFitInOutage]).
//   - A move for space leaves the receiver less full than the giver was, by a margin. So the sorted
//     list of all fullness values falls with each move, and moves never form a cycle.
//   - A move that only evens out counts leaves the receiver below the fullness at which moves for
//     space begin. So neither kind of move causes the other.
//   - Data that is about to leave a member counts as gone when the member gives, and as present
//     when it receives. So concurrent moves neither drain a member too far nor overfill it.
//   - The same applies to a member's surplus: the values of other shards that splits and copies
//     leave in its files for a while. A copy can be several times as large as its shard, so the
//     receiver would otherwise give it back at once.
//
// # The receiver's check
//
// The receiver of a copy applies only the part of Fits that concerns its disk
// (diskutil.CopyMargin). The part for the quota depends on the other members: a cluster that is at
// or above its quota must still be able to replace a member. A receiver cannot tell that case, so
// it would reject copies that the scheduler plans again and again. It would also reject the
// snapshots with which its existing replicas catch up.
package replication
