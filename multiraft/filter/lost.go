package filter

import (
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// maxLostAppends limits how many unsent appends are recorded per member. The limit is needed
// because a removed member never reconnects, so its records are never cleared.
const maxLostAppends = 1 << 16

// lostAppends records the appends that could not be sent, by member and receiving replica.
type lostAppends struct {
	mu      sync.Mutex
	members map[uint64]map[replicaKey]lostAppend
}

type lostAppend struct{ leader, term uint64 }

// requireConnection sets the batch's error if the receiving member is not connected. After a
// reconnect, it clears the Link's record of the messages that it has sent, because the messages on
// the previous connection may have been lost.
func (l *Link) requireConnection(b Batch) Batch {
	since, err := l.chain.cfg.Mesh.Connected(b.Member, peer.ChannelRaft)
	b.Err = err
	if err != nil {
		l.SendFailed(b)
	} else if since != l.since {
		*l = *l.chain.NewLink()
		l.since = since
	}
	return b
}

// SendFailed records the appends of a batch as lost, so that they are resent after a reconnect.
// Call it with the result of Send if the peer network has rejected that batch.
func (l *Link) SendFailed(b Batch) {
	lost := &l.chain.lost
	lost.mu.Lock()
	defer lost.mu.Unlock()
	for i := range b.Messages {
		m := &b.Messages[i]
		if m.Type != raftpb.Replicate || len(lost.members[b.Member]) >= maxLostAppends {
			continue
		}
		if lost.members[b.Member] == nil {
			lost.members[b.Member] = make(map[replicaKey]lostAppend)
		}
		lost.members[b.Member][replicaKey{m.ShardID, m.To}] = lostAppend{m.From, m.Term}
	}
}

// retryLostAppends makes local leaders resend the appends that were lost while a follower was
// disconnected. For each such follower that is connected again, it returns one synthetic heartbeat
// response, which makes the leader resend the entries.
//
// Normally a real heartbeat response has that effect. But while a leader has a read to confirm, it
// sends heartbeats only to voters. Under constant reads, a learner could therefore wait for a long
// time.
func (c *Chain) retryLostAppends(time.Time) (responses []raftpb.Message) {
	c.lost.mu.Lock()
	defer c.lost.mu.Unlock()
	for member, all := range c.lost.members {
		if c.unreachable(member) {
			continue
		}
		for to, lost := range all {
			responses = append(responses, raftpb.Message{
				Type: raftpb.HeartbeatResp, ShardID: to.shard, From: to.replica, To: lost.leader, Term: lost.term,
			})
		}
		delete(c.lost.members, member)
	}
	return responses
}
