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

// sentAppend is the last large append of a shard on a link.
type sentAppend struct {
	to, term, prevIndex uint64
	at                  time.Time
}

// dropDuplicateAppends drops a large append that starts at the same index as a recent one.
//
// A leader that does not know a follower's position resends the missing entries on every heartbeat
// response, including those that confirm reads: about 20 times per second and group. A member that
// restarts under load must read all copies before it can respond, which takes ten times as long.
func (l *Link) dropDuplicateAppends(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		if m.Type != raftpb.Replicate || entryBytes(m.Entries) < largeAppendBytes {
			return false
		}
		last, ok := l.appends[m.ShardID]
		same := ok && last.to == m.To && last.term == m.Term && last.prevIndex == m.LogIndex
		if same && b.Now.Sub(last.at) < resendHeartbeats*l.chain.cfg.Heartbeat {
			return true
		}
		l.appends[m.ShardID] = sentAppend{to: m.To, term: m.Term, prevIndex: m.LogIndex, at: b.Now}
		return false
	})
}

// sentAck is the last acknowledgement to a leader on a link.
type sentAck struct {
	from, term, lastIndex uint64
	at                    time.Time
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
		last, ok := l.acks[leader]
		same := ok && last.from == m.From && last.term == m.Term && last.lastIndex == m.LogIndex
		if same && b.Now.Sub(last.at) < l.chain.cfg.Tick/2 {
			return true
		}
		l.acks[leader] = sentAck{from: m.From, term: m.Term, lastIndex: m.LogIndex, at: b.Now}
		return false
	})
}
