// Package version identifies this kvd build and the etcd version that it is compatible with.
//
// The linker sets Version and Commit (see the Makefile). Otherwise they come from the source
// archive, or from the build information that `go install` and `go build` embed in every binary.
// Clients enable features based on the etcd version, so the server reports Etcd in Status and
// /version. The package imports no other kvd package and must never read anything at run time.
//
// # The startup barrier
//
// This build reads the data of every compatibility level, but works only at [Oldest] and above:
//
//	A member runs shard replicas, features and clients of a cluster or tenant only after it has
//	applied a level of at least Oldest, and is connected only to builds that support Oldest.
//
// Code that proposes, sends or advises therefore never checks for a level up to Oldest. Code that
// applies log entries or reads stored data still does, because old logs must replay unchanged. So
// does offline recovery, which extends such logs. A shard's own level rises with its owner's claim.
//
// The invariant holds for these reasons:
//
//  1. The handshake rejects builds that do not support Oldest, in both directions (see [Check]).
//  2. Below Oldest, a member runs only its replica of the placement group. It proposes only the
//     initial state, the entries that take and release the sequencer role, and RaiseLevel.
//  3. Everything else waits for placement.Node.AwaitOldest. The level never falls, so one wait is
//     enough. The wait reads the local state, so a member that is past it restarts without quorum.
//
// Old data always opens if the placement group has a quorum:
//
//  4. The sequencer raises the level to Oldest even if members are missing or raise-level is off.
//     The rise needs no shard. If the sequencer runs the previous release and does not raise the
//     level, a voter that runs this build takes its role.
//  5. A member records the level in its data directory only if a peer is the sequencer or has seen
//     the rise, or if it is the sequencer itself. By 1, a quorum of supported builds has elected
//     that sequencer. A member that is started alone among unsupported builds thus leaves its
//     directory usable by them.
//  6. A member that has missed the rise applies it when it returns (see "Late members").
//  7. Without quorum, --force-new-cluster works offline at the stored level. The remaining member
//     is then a quorum.
//
// The barrier is not an offline migration, because replicas have different unapplied entries, and
// an undecided transaction depends on other shards. Members that converted their data separately
// could diverge.
//
// # Late members
//
// Clusters with the same bootstrap flags differ only in their incarnation IDs, which exist from
// [Level7] on. A cluster that has an ID rejects every directory below Level7 as one of another
// cluster. A member that has missed the rise from below Level7 has such a directory too. The
// cluster state cannot say which members those are: it has no level per member, and cannot gain a
// field at Oldest. The members therefore keep a list in their own directories:
//
//  1. Before it proposes the rise, the sequencer lists the members that have not recorded Oldest.
//     It stores the list, and has every member that responds store it too.
//  2. A member that has the list still rejects a listed member's directory below Level7, but with
//     a status that says that the member is late.
//  3. The late member then records Oldest, as it would have before the rise. From then on, all
//     members accept it, including those of the Predecessor and those that joined after the rise.
//
// The exception covers only the listed members, and ends when the level rises above Oldest, which
// needs all members. Until then, a listed member's directory below Level7 is accepted even if it is
// from an earlier cluster, because those levels store no ID that would differ. If all copies of the
// list are lost, the late member stays rejected, and the operator replaces it.
package version
