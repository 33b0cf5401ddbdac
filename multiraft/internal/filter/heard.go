package filter

import "time"

// HeardFrom returns when the last Raft message from a member arrived, or zero if none has.
func (c *Chain) HeardFrom(member uint64) time.Time {
	c.heartbeats.mu.Lock()
	defer c.heartbeats.mu.Unlock()
	if m := c.heartbeats.members[member]; m != nil {
		return m.heard
	}
	return time.Time{}
}
