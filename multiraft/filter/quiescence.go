package filter

import "github.com/kvd-io/kvd/multiraft/quiesce"

// markSleep flags the outgoing heartbeats and heartbeat responses of idle replicas that are ready
// to sleep, that is, to run with almost no ticks (see package quiesce).
func (l *Link) markSleep(b Batch) Batch {
	for i := range b.Messages {
		if m := &b.Messages[i]; quiesce.PlainHeartbeat(m) {
			if t := l.chain.cfg.Tracker(m.ShardID); t != nil {
				t.Sending(m)
			}
		}
	}
	return b
}

// trackActivity reports each incoming message to its replica's quiescence tracker.
func (c *Chain) trackActivity(b Batch) Batch {
	now := c.cfg.Ticks()
	for i := range b.Messages {
		if t := c.cfg.Tracker(b.Messages[i].ShardID); t != nil {
			t.Received(&b.Messages[i], now)
		}
	}
	return b
}
