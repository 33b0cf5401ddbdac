package filter

import (
	"sync"

	"github.com/lni/dragonboat/v4/raftpb"
)

// lagEntries is how many entries a follower must be behind to count as lagging. It then counts as
// lagging until it has fully caught up. A shard's owner has at most this many batches in flight.
const lagEntries = 16

// laggingFollowers is the set of a leader's followers that are lagging.
type laggingFollowers struct {
	mu       sync.Mutex
	replicas map[uint64]struct{}
}

// speedUpCatchUp makes the local leader send entries to a lagging follower faster, by adding a
// heartbeat response for each acknowledgement from that follower.
//
// Dragonboat sends a lagging follower the next megabyte of the log on each proposal, commit and
// heartbeat response, but not on an acknowledgement. Without writes, that is only 5 MB per second.
// Each added response releases just one more chunk, so the data in flight does not grow. A follower
// whose Backlog is full repeats its acknowledgement, and dropDuplicateAcks breaks the resulting
// loop.
func (c *Chain) speedUpCatchUp(b Batch) Batch {
	for i := range len(b.Messages) {
		if m := &b.Messages[i]; m.Type == raftpb.ReplicateResp && !m.Reject && c.lags(m) {
			response := raftpb.Message{Type: raftpb.HeartbeatResp, ShardID: m.ShardID, To: m.To, From: m.From, Term: m.Term}
			b.Messages = append(b.Messages, response)
		}
	}
	return b
}

// lags reports whether the sender of an acknowledgement lags behind the local leader.
func (c *Chain) lags(m *raftpb.Message) bool {
	r := c.cfg.Replica(m.ShardID)
	if r == nil || r.ID != m.To || !r.Leading() {
		return false
	}
	last, err := c.cfg.Log().Last(m.ShardID, m.To)
	if err != nil {
		return false
	}
	r.lagging.mu.Lock()
	defer r.lagging.mu.Unlock()
	if last <= m.LogIndex {
		delete(r.lagging.replicas, m.From)
		return false
	}
	if last > m.LogIndex+lagEntries {
		if r.lagging.replicas == nil {
			r.lagging.replicas = make(map[uint64]struct{})
		}
		r.lagging.replicas[m.From] = struct{}{}
	}
	_, lags := r.lagging.replicas[m.From]
	return lags
}
