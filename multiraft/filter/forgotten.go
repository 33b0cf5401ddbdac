package filter

import "github.com/lni/dragonboat/v4/raftpb"

// reportForgottenEntries drops and reports a heartbeat whose commit index is beyond the end of the
// local log. A heartbeat commits only entries that the follower has acknowledged, so the local log
// must have been rolled back, for example by restoring a volume snapshot. Members that track
// rollbacks with package lineage detect this earlier, in the peer handshake.
func (c *Chain) reportForgottenEntries(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		if m.Type != raftpb.Heartbeat {
			return false
		}
		r := c.cfg.Replica(m.ShardID)
		if r == nil || r.ID != m.To || m.Commit <= r.checkedCommit.Load() {
			return false
		}
		last, err := c.cfg.Log().Last(m.ShardID, m.To)
		if err != nil || m.Commit <= last {
			r.checkedCommit.Store(m.Commit)
			return false
		}
		// Report only if the replica is still running, because the log of a replica that has just
		// stopped may have been deleted.
		if c.cfg.Replica(m.ShardID) == r {
			c.cfg.OnForgotten(m.ShardID, last, m.Commit)
		}
		return true
	})
}
