package multiraft

import "time"

// HeardFrom returns when the last Raft message from a member arrived, or zero if none has.
func (h *Host) HeardFrom(member uint64) time.Time { return h.filters.HeardFrom(member) }
