package shard

import "github.com/kvd-io/kvd/version"

// The cluster's level reaches a shard's log with the claims of its owners, and where an owner stays
// while the level rises, by an entry of its own. Whatever stands behind that in the log is applied
// by replicas that know the level: it becomes the cluster's only once every member does.

// Level is the level of the shard's log as far as this replica applied: what an owner may propose.
// It is never above the cluster's, and a moment behind it after a rise.
func (r *Replica) Level() version.Level { return r.view.Load().Level }

// LevelRaised has the owner look at the cluster's level again. It does not block.
func (r *Replica) LevelRaised() { r.notifyChange() }
