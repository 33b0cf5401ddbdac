package filter

import (
	"sync"

	"github.com/lni/dragonboat/v4/raftpb"
)

// lagEntries is how many entries a follower must be behind to count as lagging. The follower then
// counts as lagging until it has fully caught up. The value equals the maximum number of write
// batches that a shard's owner can have proposed and not yet completed.
const lagEntries = 16

// laggingFollowers is the set of a leader's followers that are lagging.
type laggingFollowers struct {
	mu       sync.Mutex
	replicas map[uint64]struct{}
}

// speedUpCatchUp makes the local leader send entries to a lagging follower faster. For each
// acknowledgement from that follower, it adds a synthetic heartbeat response.
//
// Dragonboat sends a lagging follower the next megabyte of the log on each proposal, commit and
// heartbeat response, but not on an acknowledgement. Without writes, that is only 5 MB per second.
// Each added response triggers just one more megabyte, so the data in flight does not grow.
//
// A follower with too many unapplied entries (see [Backlog]) discards new entries and repeats its
// acknowledgement. That cannot cause a busy loop, because dropDuplicateAcks drops the repeats.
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
