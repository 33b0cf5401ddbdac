package clusterstate

import "github.com/kvd-io/kvd/version"

// etcd's cluster ID is a hash of the bootstrap flags. A cluster therefore shares it with its
// copies, and with every cluster that was bootstrapped or restored with the same flags. The
// incarnation ID tells these clusters apart. It is a random number that the proposer of one of
// three commands chooses:
//
//   - RaiseLevel, when a new, restored or upgraded cluster reaches level 7;
//   - Init, for a tenant that starts at that level (a cluster converted from etcd brings its ID);
//   - ForceNewCluster, which is the only command that replaces an ID.
//
// Snapshot files do not contain the ID. A copy of a data directory keeps it until the copy is
// started with --force-new-cluster.

func (s *State) renewIncarnation(id uint64) {
	if s.Level >= version.Level7 && id != 0 {
		s.incarnation, s.dirty.meta = id, true
	}
}
