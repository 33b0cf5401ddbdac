package shard

import "github.com/kvd-io/kvd/version"

// The cluster compatibility level enters a shard's log with each claim, or with its own entry if it
// rises during an ownership. Every replica can apply the entries after that, because the level
// rises only when all members support it.

// Level returns the level of the shard's log as applied by this replica, which determines what an
// owner may propose. It is never above the cluster's level, and lags briefly after a rise.
func (r *Replica) Level() version.Level { return r.view.Load().Level }

// LevelRaised notifies the owner that the cluster's level has risen. It does not block.
func (r *Replica) LevelRaised() { r.notifyChange() }
