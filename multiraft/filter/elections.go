package filter

import (
	"cmp"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
)

// allowFailoverVotes flags an incoming vote request as a leadership transfer if the current leader
// is on an unreachable or silent member. Raft then considers the request even though its election
// timer has not expired. multiraft/failover.go explains why this is safe.
func (c *Chain) allowFailoverVotes(b Batch) Batch {
	for i := range b.Messages {
		m := &b.Messages[i]
		if m.Type != raftpb.RequestPreVote && m.Type != raftpb.RequestVote {
			continue
		}
		if leader, _, known := c.cfg.Leader(m.ShardID); known {
			if member, seen := c.MemberOf(m.ShardID, leader); seen && (c.unreachable(member) || c.cfg.Silent(member)) {
				m.Hint = m.From
			}
		}
	}
	return b
}

// sentPreVotes holds the last pre-vote request of each local replica.
type sentPreVotes struct {
	mu     sync.Mutex
	shards map[uint64]preVote
}

type preVote struct {
	term, logTerm, logIndex, replica uint64
	at                               time.Time
}

// recordPreVotes records outgoing pre-vote requests for breakTies.
func (l *Link) recordPreVotes(b Batch) Batch {
	sent := &l.chain.preVotes
	for i := range b.Messages {
		if m := &b.Messages[i]; m.Type == raftpb.RequestPreVote {
			sent.mu.Lock()
			sent.shards[m.ShardID] = preVote{term: m.Term, logTerm: m.LogTerm, logIndex: m.LogIndex, replica: m.From, at: b.Now}
			sent.mu.Unlock()
		}
	}
	return b
}

// breakTies prevents split votes. It drops an incoming pre-vote request if the local replica has
// sent its own request for the same term in the last half tick, and is the better candidate: it has
// the newer log, or the same log and the lower ID. The better candidate thus gets its rival's
// pre-vote without granting one.
//
// An election timeout is only a few ticks, so two followers time out at the same tick in one of
// five failovers. Both would get pre-votes and vote for themselves, and the group would have no
// leader for another one to two election timeouts.
func (c *Chain) breakTies(b Batch) Batch {
	return b.without(func(m *raftpb.Message) bool {
		if m.Type != raftpb.RequestPreVote {
			return false
		}
		c.preVotes.mu.Lock()
		defer c.preVotes.mu.Unlock()
		ours, sent := c.preVotes.shards[m.ShardID]
		order := cmp.Or(cmp.Compare(ours.logTerm, m.LogTerm), cmp.Compare(ours.logIndex, m.LogIndex), cmp.Compare(m.From, ours.replica))
		return sent && ours.term == m.Term && b.Now.Sub(ours.at) < c.cfg.Tick/2 && order > 0
	})
}

func (s *sentPreVotes) forget(shard uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.shards, shard)
}

// reportTransfers reports leadership transfers to the host, which retries them.
func (c *Chain) reportTransfers(b Batch) Batch {
	for i := range b.Messages {
		if b.Messages[i].Type == raftpb.TimeoutNow {
			c.cfg.OnTransfer(b.Messages[i].ShardID)
		}
	}
	return b
}

// dropPreVotes drops incoming pre-vote messages if pre-votes are disabled on this member. If only
// some members enable pre-votes, those members therefore get votes only from each other.
func (c *Chain) dropPreVotes(b Batch) Batch {
	if c.cfg.PreVote {
		return b
	}
	return b.without(func(m *raftpb.Message) bool {
		return m.Type == raftpb.RequestPreVote || m.Type == raftpb.RequestPreVoteResp
	})
}
