package filter

import (
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

const (
	// largeAppendBytes is the size of entries from which duplicates of an append are dropped.
	largeAppendBytes = 16 << 10
	// resendHeartbeats is after how many heartbeat intervals a large append may be sent again.
	resendHeartbeats = 5
)

// sentMessage is the last append or acknowledgement that a link has sent for a key.
type sentMessage struct {
	from, to, term, index uint64
	at                    time.Time
}

// duplicate reports whether m repeats the last message for key within the window, and otherwise
// records m.
func duplicate[K comparable](sent map[K]sentMessage, key K, m *raftpb.Message, now time.Time, window time.Duration) bool {
	last, ok := sent[key]
	if ok && last == (sentMessage{m.From, m.To, m.Term, m.LogIndex, last.at}) && now.Sub(last.at) < window {
		return true
	}
	sent[key] = sentMessage{m.From, m.To, m.Term, m.LogIndex, now}
	return false
}

// dropDuplicateAppends drops a large append that starts at the same index as a recent one.
//
// A leader that does not know a follower's position resends the missing entries on every heartbeat
// response, including those that confirm reads: about 20 times per second and group. A member that
// restarts under load must read all copies before it can respond, which takes ten times as long.
func (l *Link) dropDuplicateAppends(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		return m.Type == raftpb.Replicate && entryBytes(m.Entries) >= largeAppendBytes &&
			duplicate(l.appends, m.ShardID, m, b.Now, resendHeartbeats*l.chain.cfg.Heartbeat)
	})
}

// dropDuplicateAcks drops an acknowledgement that repeats one from the last half tick.
//
// A leader announces a commit with an empty append, and each follower responds with its unchanged
// last index. If the first acknowledgement was lost, the leader resends the append after its next
// heartbeat, and that acknowledgement passes.
func (l *Link) dropDuplicateAcks(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		if m.Type != raftpb.ReplicateResp {
			return false
		}
		leader := replicaKey{m.ShardID, m.To}
		if m.Reject {
			delete(l.acks, leader)
			return false
		}
		return duplicate(l.acks, leader, m, b.Now, l.chain.cfg.Tick/2)
	})
}
