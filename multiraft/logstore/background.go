package logstore

import (
	"slices"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
)

// Background writes
//
// Dragonboat's step workers are the goroutines that run Raft. While a step worker waits for a sync,
// it neither sends entries nor reads acknowledgements. On a slow disk, SaveRaftState therefore
// returns before the sync if it writes only a leader's new entries. That is a background write.
//
// Dragonboat counts the leader toward the quorum as soon as the leader has appended an entry. These
// rules keep Dragonboat from committing an entry that the leader has not synced:
//
//  1. While a leader has background writes, HoldAck delays every follower's acknowledgement of an
//     index that the leader has not synced. With several voters, each commit needs such an
//     acknowledgement.
//  2. An acknowledgement can reach Raft's queue before the leader has written the entry. In that
//     case the next write is synchronous, so Raft reads the acknowledgement only after the sync.
//  3. A sole voter commits without acknowledgements, so it writes synchronously. So does a replica
//     with an unapplied membership change, which could make that replica the sole voter.
//  4. Terms, votes, snapshots and a follower's entries are written synchronously, and that sync
//     covers all earlier writes. A former leader thus never acknowledges an unsynced entry.

// maxHeldAcks limits how many follower acknowledgements are delayed for one leader. Beyond that,
// the oldest is dropped, which Raft tolerates.
const maxHeldAcks = 256

// background tracks a leader's log writes that are being synced in the background, and the follower
// acknowledgements that wait for those syncs.
type background struct {
	// writes counts the background writes that are not synced yet.
	writes int
	held   []heldAck
	// acknowledged is the highest log index in any acknowledgement that HoldAck has let through to
	// Raft.
	acknowledged uint64
	// membership is an upper bound on the index of the last membership change in the log.
	membership uint64
}

type heldAck struct {
	message raftpb.Message
	deliver func(raftpb.Message)
}

// leaderAppend holds the term and last index that a leader's log has on disk once a background
// write is synced.
type leaderAppend struct {
	r          *replica
	term, last uint64
}

// HoldAck reports whether a follower's acknowledgement must be delayed, because the local leader
// has not synced the acknowledged entry yet. In that case, the store calls deliver with the
// acknowledgement after the sync.
func (s *Store) HoldAck(m *raftpb.Message, deliver func(raftpb.Message)) bool {
	r := s.cached(raftio.NodeInfo{ShardID: m.ShardID, ReplicaID: m.To})
	if r == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.passAckLocked(m.LogIndex) {
		return false
	}
	b := &r.mu.background
	if len(b.held) == maxHeldAcks {
		b.held = slices.Delete(b.held, 0, 1)
	}
	b.held = append(b.held, heldAck{*m, deliver})
	return true
}

func (r *replica) passAckLocked(index uint64) bool {
	b := &r.mu.background
	if b.writes > 0 && index > r.mu.synced.last {
		return false
	}
	b.acknowledged = max(b.acknowledged, index)
	return true
}

// onlyAppendsLocked reports whether an update writes nothing but a leader's new entries, so that it
// may be synced in the background. It must be called before the update changes the replica's cached
// state record.
func (r *replica) onlyAppendsLocked(u *raftpb.Update) bool {
	rec := &r.mu.record
	if len(u.EntriesToSave) == 0 || !r.mu.stored || !raftpb.IsEmptySnapshot(u.Snapshot) || commitsMembership(u) ||
		!raftpb.IsEmptyState(u.State) && (u.State.Term != rec.term || u.State.Vote != rec.vote) {
		return false
	}
	leads := slices.ContainsFunc(u.Messages, func(m raftpb.Message) bool { return m.Type == raftpb.Replicate })
	return leads && max(u.State.Commit, rec.commit) <= r.mu.synced.last && r.mu.background.membership <= u.LastApplied &&
		!slices.ContainsFunc(u.EntriesToSave, func(e raftpb.Entry) bool { return e.Type == raftpb.ConfigChangeEntry })
}

// beginBackground prepares to sync the given leaders' new entries in the background. From then on,
// the followers' acknowledgements of those entries are delayed until the sync.
//
// It returns false, and changes nothing, if Raft has already been given an acknowledgement of an
// unsynced entry. The caller must then wait for the sync.
func beginBackground(appends []leaderAppend) bool {
	for i, a := range appends {
		a.r.mu.Lock()
		ahead := a.r.mu.background.acknowledged > a.r.mu.synced.last
		if !ahead {
			a.r.mu.background.writes++
		}
		a.r.mu.Unlock()
		if ahead {
			for _, begun := range appends[:i] {
				begun.last = 0
				begun.synced()
			}
			return false
		}
	}
	return true
}

// synced ends a background write, and delivers the acknowledgements that have waited for it.
func (a leaderAppend) synced() {
	r := a.r
	r.mu.Lock()
	b := &r.mu.background
	b.writes--
	// Advance the replica's synced index only if this background write is still its newest synced
	// write. A later synchronous write may have been recorded first. If that write had a later
	// term, it may have truncated the log.
	if on := &r.mu.synced; on.term == a.term && on.last < a.last {
		on.advance(a.term, a.last)
	}
	var passed []heldAck
	b.held = slices.DeleteFunc(b.held, func(h heldAck) bool {
		pass := r.passAckLocked(h.message.LogIndex)
		if pass {
			passed = append(passed, h)
		}
		return pass
	})
	r.mu.Unlock()
	for _, h := range passed {
		h.deliver(h.message)
	}
}
