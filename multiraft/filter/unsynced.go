package filter

import (
	"context"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

// awaitSync delays an outgoing append if its commit index covers an entry that the leader has not
// synced yet.
//
// Dragonboat sends appends while it writes the same entries to its own log. With several voters
// that is safe, because the leader sees the followers' responses only after its own sync. A sole
// voter, however, commits as soon as it appends. A learner would apply the entry, and diverge
// permanently if the leader crashed and lost the entry. A sole voter can also become leader in a
// term that it has not synced, and would lead in that term again after a crash.
//
// Groups with several voters wait only while they remove a replica (see package removal). If the
// sync takes longer than an election timeout, the append is dropped, and Raft sends it again.
func (l *Link) awaitSync(b Batch) Batch {
	for i := range b.Messages {
		if l.chain.unsynced(&b.Messages[i]) != nil {
			return l.chain.waitOrDrop(b)
		}
	}
	return b
}

func (c *Chain) waitOrDrop(b Batch) Batch {
	ctx, cancel := context.WithTimeout(c.ctx, c.cfg.Election)
	defer cancel()
	b = b.without(func(m *raftpb.Message) bool {
		for synced := c.unsynced(m); synced != nil; synced = c.unsynced(m) {
			select {
			case <-synced:
			case <-ctx.Done():
				return true
			}
		}
		return false
	})
	b.Now = time.Now()
	return b
}

// unsynced returns nil if the message m can be sent now. If m must wait for the leader's log to be
// synced, it returns a channel that the next sync closes.
func (c *Chain) unsynced(m *raftpb.Message) <-chan struct{} {
	if m.Type != raftpb.Replicate {
		return nil
	}
	return c.cfg.Log().HoldAppend(m)
}

// holdAcks delays the followers' acknowledgements of entries that the local leader is still syncing
// in the background.
func (c *Chain) holdAcks(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		return m.Type == raftpb.ReplicateResp && !m.Reject && c.cfg.Log().HoldAck(m, c.cfg.Deliver)
	})
}
