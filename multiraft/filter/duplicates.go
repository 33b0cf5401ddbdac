package filter

import (
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

const (
	// largeAppendBytes is the minimum size of an append's entries for duplicates of the append to
	// be dropped.
	largeAppendBytes = 16 << 10
	// resendHeartbeats is the number of heartbeat intervals after which a large append may be sent
	// again.
	resendHeartbeats = 5
)

// sentMessage identifies the last append or acknowledgement that a [Link] has sent to a replica, so
// that duplicates can be recognized.
type sentMessage struct {
	from, to, term, index uint64
	at                    time.Time
}

// duplicate reports whether m is the same as the last message that was sent for key, and that
// message was sent within the given time window. If not, it records m as the last message.
func duplicate[K comparable](sent map[K]sentMessage, key K, m *raftpb.Message, now time.Time, window time.Duration) bool {
	last, ok := sent[key]
	if ok && last == (sentMessage{m.From, m.To, m.Term, m.LogIndex, last.at}) && now.Sub(last.at) < window {
		return true
	}
	sent[key] = sentMessage{m.From, m.To, m.Term, m.LogIndex, now}
	return false
}

// dropDuplicateAppends drops a large append that starts at the same index as a recently sent
// append.
//
// A leader that does not know a follower's log position resends the missing entries on every
// heartbeat response. ReadIndex requests cause such responses too, so each group resends about 20
// times per second. A member that restarts under load must read all these copies before it can
// respond, which takes ten times as long as without the copies.
func (l *Link) dropDuplicateAppends(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		return m.Type == raftpb.Replicate && entryBytes(m.Entries) >= largeAppendBytes &&
			duplicate(l.appends, m.ShardID, m, b.Now, resendHeartbeats*l.chain.cfg.Heartbeat)
	})
}

// dropDuplicateAcks drops an outgoing acknowledgement if an identical one was sent less than half a
// tick ago.
//
// Such duplicates are common: a leader announces a commit with an empty append, and each follower
// responds with its unchanged last index. If the first acknowledgement was lost, the leader resends
// the append after its next heartbeat, and the acknowledgement of that append is not dropped.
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
