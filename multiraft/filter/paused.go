package filter

import "github.com/lni/dragonboat/v4/raftpb"

// dropAppendsWhilePaused keeps the log of a paused replica from growing.
func (c *Chain) dropAppendsWhilePaused(b Batch) Batch { return c.dropWhilePaused(b, raftpb.Replicate) }

// stayQuietWhilePaused makes the leader treat a paused replica as down. Each heartbeat response
// would make the leader resend entries or prepare a snapshot. The replica still receives
// heartbeats, so it does not campaign.
func (l *Link) stayQuietWhilePaused(b Batch) Batch {
	return l.chain.dropWhilePaused(b, raftpb.HeartbeatResp)
}

func (c *Chain) dropWhilePaused(b Batch, kind raftpb.MessageType) Batch {
	if c.cfg.Paused == nil {
		return b
	}
	return b.without(func(m *raftpb.Message) bool { return m.Type == kind && c.cfg.Paused(m.ShardID) })
}
