package shard

import "github.com/kvd-io/kvd/version"

// The cluster compatibility level is recorded in a shard's log with each ownership claim. If the
// level rises while an owner is serving, the owner logs a separate Raise command. Every replica can
// apply the entries that follow, because the level rises only when all members support it.

// Level returns the compatibility level of the shard's log, as applied by this replica. It
// determines which commands an owner may propose. It is never above the cluster's level, and lags
// briefly after that level rises.
func (r *Replica) Level() version.Level { return r.view.Load().Level }

// LevelRaised notifies the owner that the cluster's level has risen. It does not block.
func (r *Replica) LevelRaised() { r.notifyChange() }
