package filter

import (
	"maps"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/kvd-io/kvd/multiraft/quiesce"
)

// The filters in this file withhold some heartbeats of idle Raft groups. A follower of an idle
// group gets two or three heartbeats per election timeout instead of five.
//
//   - A heartbeat that confirms a ReadIndex request is never withheld or replayed. Read leases use
//     only such heartbeats.
//   - Idleness is tracked per follower. It begins after Config.IdleAfter without appends to that
//     follower and without a change of leader, term or commit index. A lagging follower therefore
//     gets all heartbeats.
//   - Two heartbeats per election timeout keep a follower from campaigning, and two responses keep
//     the leader from stepping down.
//   - A failed member is detected as quickly as without the filter. Its connections close, nothing
//     is replayed, and followers campaign one to two election timeouts after the last heartbeat.
//   - If a member stalls, its idle groups must not start elections sooner than its busy groups. So
//     each member sends at least one message per tick, and silence indicates a stall. After
//     silenceTicks of silence, the receiver delivers that member's last heartbeats and responses to
//     its own replicas once more (a replay). Election timers then run as if nothing had been
//     withheld, and expire at most silenceTicks+1 ticks late. That does not delay the failover from
//     a member that sends nothing at all, which multiraft/failover.go starts.
//
// kvd does not use Dragonboat's own quiescence, in which an idle group sends nothing. That mode has
// three problems: followers do not detect a failed leader, a follower that wakes up deposes the
// leader, and a proposal wakes no replica if its first message is lost.

const (
	// silenceTicks is the number of ticks without a message after which a member counts as stalled.
	// One tick is not enough, because a busy member is sometimes one tick late. A false alarm is
	// cheap: the receiver only delivers the member's last heartbeat message to each local Raft
	// group once more.
	silenceTicks = 2
	// sweepElections is the interval, in election timeouts, at which a [Link] deletes its heartbeat
	// records of groups that no longer send heartbeats.
	sweepElections = 60
)

// sentHeartbeat describes the last heartbeat that a [Link] has sent to one follower.
type sentHeartbeat struct {
	from, term, commit uint64
	// The field since is when the leader first sent a heartbeat with this sender, term and commit
	// index. The field at is when the leader last sent such a heartbeat.
	since, at time.Time
}

// withholdHeartbeats drops some of the heartbeats of idle groups.
func (l *Link) withholdHeartbeats(b Batch) Batch {
	if election := l.chain.cfg.Election; b.Now.Sub(l.lastSweep) >= sweepElections*election {
		l.lastSweep = b.Now
		maps.DeleteFunc(l.heartbeats, func(_ replicaKey, s sentHeartbeat) bool { return b.Now.Sub(s.at) >= election })
	}
	var sent uint64
	rest := b.without(func(m *raftpb.Message) bool {
		switch m.Type {
		case raftpb.Replicate:
			delete(l.heartbeats, replicaKey{m.ShardID, m.To})
		case raftpb.Heartbeat:
			if quiesce.PlainHeartbeat(m) && l.redundant(m, b.Now) {
				return true
			}
			sent++
		}
		l.lastSent = b.Now
		return false
	})
	l.chain.Heartbeats.Add(sent)
	l.chain.Withheld.Add(uint64(len(b.Messages) - len(rest.Messages)))
	return rest
}

// redundant reports whether an outgoing heartbeat can be dropped because its Raft group is idle. If
// the heartbeat must be sent, redundant records it as sent.
func (l *Link) redundant(m *raftpb.Message, now time.Time) bool {
	cfg, follower := &l.chain.cfg, replicaKey{m.ShardID, m.To}
	s, known := l.heartbeats[follower]
	if !known || s.from != m.From || s.term != m.Term || s.commit != m.Commit {
		l.heartbeats[follower] = sentHeartbeat{from: m.From, term: m.Term, commit: m.Commit, since: now, at: now}
		return false
	}
	jitter := cfg.Tick / 2 // a tick can be early
	if now.Sub(s.since) >= cfg.IdleAfter && now.Sub(s.at) < cfg.Election/2-jitter && now.Sub(l.lastSent) < cfg.Tick-jitter {
		return true
	}
	s.at = now
	l.heartbeats[follower] = s
	return false
}

// receivedHeartbeats holds the last heartbeats and heartbeat responses from each member.
type receivedHeartbeats struct {
	mu      sync.Mutex
	members map[uint64]*memberHeartbeats
}

type memberHeartbeats struct {
	// heard is when the member's last message arrived. replayed is set if the member's heartbeats
	// have been replayed to the local replicas since then.
	heard    time.Time
	replayed bool
	shards   map[uint64]receivedHeartbeat
}

// receivedHeartbeat is a stored heartbeat or heartbeat response that can be replayed. It omits the
// commit index, so that a replay is valid for any state of the log.
type receivedHeartbeat struct {
	at             time.Time
	kind           raftpb.MessageType
	to, from, term uint64
}

// recordHeartbeats records incoming heartbeats for replayHeartbeats, only for shards that have a
// local replica.
func (c *Chain) recordHeartbeats(b Batch) Batch {
	c.heartbeats.mu.Lock()
	defer c.heartbeats.mu.Unlock()
	member := c.heartbeats.members[b.Member]
	if member == nil {
		member = &memberHeartbeats{shards: make(map[uint64]receivedHeartbeat)}
		c.heartbeats.members[b.Member] = member
	}
	member.heard, member.replayed = b.Now, false
	for i := range b.Messages {
		m := &b.Messages[i]
		if !quiesce.PlainHeartbeat(m) {
			continue
		}
		if _, known := member.shards[m.ShardID]; known || c.cfg.Replica(m.ShardID) != nil {
			member.shards[m.ShardID] = receivedHeartbeat{at: b.Now, kind: m.Type, to: m.To, from: m.From, term: m.Term}
		}
	}
	return b
}

// replayHeartbeats returns copies of the last heartbeats and heartbeat responses from members that
// have just gone silent, for delivery to the local replicas. A member skips some heartbeats of its
// idle Raft groups, and the copies make up for those skipped heartbeats.
//
// A message is not replayed if it was already an election timeout old when the silence began.
// Nothing is replayed if the silence itself has lasted for an election timeout.
func (c *Chain) replayHeartbeats(now time.Time) (all []raftpb.Message) {
	c.heartbeats.mu.Lock()
	defer c.heartbeats.mu.Unlock()
	for _, member := range c.heartbeats.members {
		silence := now.Sub(member.heard)
		if member.replayed || silence < silenceTicks*c.cfg.Tick {
			continue
		}
		member.replayed = true
		if silence >= c.cfg.Election {
			clear(member.shards)
		}
		for shard, last := range member.shards {
			if member.heard.Sub(last.at) >= c.cfg.Election {
				delete(member.shards, shard)
				continue
			}
			all = append(all, raftpb.Message{Type: last.kind, ShardID: shard, To: last.to, From: last.from, Term: last.term})
		}
	}
	return all
}

func (r *receivedHeartbeats) forget(shard uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, member := range r.members {
		delete(member.shards, shard)
	}
}
