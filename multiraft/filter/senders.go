package filter

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

// senders maps the remote replicas of local shards to the members that their messages came from.
type senders struct {
	mu     sync.Mutex
	shards map[uint64]map[uint64]uint64
}

// MemberOf returns the member from which a replica's messages have arrived.
func (c *Chain) MemberOf(shard, replica uint64) (member uint64, seen bool) {
	c.senders.mu.Lock()
	defer c.senders.mu.Unlock()
	member, seen = c.senders.shards[shard][replica]
	return member, seen
}

// checkSenders drops each incoming Raft message that was not sent by the member that hosts the
// sending replica.
//
// It also drops the messages of replicas that do not exist yet. If it accepted such a message, its
// sender would later be mistaken for the replica's host.
//
// The other messages of the batch are still delivered, because they may belong to another tenant.
func (c *Chain) checkSenders(b Batch) Batch {
	var last replicaKey
	var accepted bool
	rest := b.without(func(m *raftpb.Message) bool {
		if from := (replicaKey{m.ShardID, m.From}); from != last {
			ok, first, err := c.checkSender(b.Member, from)
			last, accepted, b.NewSender, b.Err = from, ok, b.NewSender || first, cmp.Or(b.Err, err)
		}
		return !accepted
	})
	b.Messages = rest.Messages
	return b
}

// checkSender reports whether a member may send messages on behalf of a replica, and whether none
// of these messages has been delivered yet.
func (c *Chain) checkSender(member uint64, from replicaKey) (accepted, first bool, err error) {
	if local := c.cfg.Replica(from.shard); local != nil && local.ID == from.replica {
		return false, false, fmt.Errorf("multiraft: replica %d of shard %d is this member's own", from.replica, from.shard)
	}
	previous, seen := c.MemberOf(from.shard, from.replica)
	if seen && previous == member {
		return true, false, nil
	}
	home, known := c.cfg.Home(from.shard, from.replica)
	if !known {
		home = cmp.Or(previous, member)
	}
	switch {
	case home == 0:
		return false, false, nil
	case home != member:
		return false, false, fmt.Errorf("multiraft: replica %d of shard %d is on member %016x", from.replica, from.shard, home)
	}
	return true, true, nil
}

// recordSenders remembers the member of each replica whose first message is being delivered.
func (c *Chain) recordSenders(b Batch) {
	c.senders.mu.Lock()
	defer c.senders.mu.Unlock()
	for i := range b.Messages {
		m := &b.Messages[i]
		if c.cfg.Replica(m.ShardID) == nil {
			continue
		}
		if c.senders.shards[m.ShardID] == nil {
			c.senders.shards[m.ShardID] = map[uint64]uint64{}
		}
		c.senders.shards[m.ShardID][m.From] = b.Member
	}
}

func (s *senders) forget(shard uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.shards, shard)
}

// HeardFrom returns when the last Raft message from a member arrived, or zero if none has.
func (c *Chain) HeardFrom(member uint64) time.Time {
	c.heartbeats.mu.Lock()
	defer c.heartbeats.mu.Unlock()
	if m := c.heartbeats.members[member]; m != nil {
		return m.heard
	}
	return time.Time{}
}
