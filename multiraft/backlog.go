package multiraft

import (
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// backlog bounds the memory of what followers here have received and not applied, when the disk
// stands still or is slower than the leaders' disks.
//
// Raft holds an entry from its arrival until it was applied: in the queue of its replica until the
// disk has taken what came before, then in the part of the log that is in memory. Dragonboat bounds
// the queue of each replica alone; and the log by a limit that leaders keep for the slowest of
// their followers, at which they take no proposals, ten election timeouts at least. One member with
// a slow disk so stopped the writes of all. Here each member looks after itself: while too much is
// waiting, entries are taken out of the appends that arrive.
//
//   - What is left is what a leader sends that has no news: an append without entries, which tells
//     how far the log is committed and is answered. So the follower votes, confirms reads and keeps
//     its leader, and the leader, who learns from the answer how far this log is, sends the entries
//     again later.
//   - Nobody waits for that: a majority without this member commits. Where it is needed for one,
//     writes are as fast as its disk, as in any raft.
//   - A replica that holds nothing gets entries, however many come at once, until others hold twice
//     the limit: none waits for ever, and one that is stuck does not hold up the others.
//   - Entries count until they are applied, overwritten or replaced by a snapshot, and those that
//     raft did not want until its next step: whatever arrives, room comes back.
//
// Leaders need no bound here. Their part of the log in memory is what was proposed and is not
// applied, and whoever proposes bounds that (shard.Limits); a slow follower makes it no longer.
// What is on its way to a member is bounded by maxQueueBytes, for all groups together; behind that,
// followers are served from the disk.
type backlog struct {
	limit int64
	total atomic.Int64
}

// maxBacklog is all replicas' together, in bytes.
const maxBacklog = 128 << 20

// held is one replica's part.
type held struct {
	sync.Mutex
	// queued is what arrived since raft's last step, logged what came into the log by then and is
	// not applied, in the order of the log.
	queued int64
	logged []heldEntries
	ended  bool
}

// heldEntries are some that end at an index.
type heldEntries struct {
	last  uint64
	bytes int64
}

func entryBytes(entries []raftpb.Entry) (bytes int64) {
	for i := range entries {
		bytes += int64(len(entries[i].Cmd))
	}
	return bytes
}

// admit counts entries that have arrived, if there is room for them.
func (b *backlog) admit(h *held, bytes int64) bool {
	h.Lock()
	defer h.Unlock()
	total := b.total.Load()
	room := total+bytes <= b.limit
	if h.queued == 0 && len(h.logged) == 0 {
		room = total < 2*b.limit
	}
	if h.ended || !room {
		return false
	}
	h.queued += bytes
	b.total.Add(bytes)
	return true
}

// step is told what raft adds to the log once it has looked at all that had arrived; own says that
// it was proposed here.
func (b *backlog) step(h *held, u *raftpb.Update, own bool) {
	h.Lock()
	defer h.Unlock()
	b.total.Add(-h.queued)
	h.queued = 0
	if !raftpb.IsEmptySnapshot(u.Snapshot) {
		b.dropLocked(h, 0, len(h.logged))
	}
	if len(u.EntriesToSave) == 0 {
		return
	}
	first := len(h.logged)
	for first > 0 && h.logged[first-1].last >= u.EntriesToSave[0].Index {
		first--
	}
	b.dropLocked(h, first, len(h.logged))
	if bytes := entryBytes(u.EntriesToSave); !own && !h.ended && bytes > 0 {
		last := len(u.EntriesToSave) - 1
		for len(u.EntriesToSave[last].Cmd) == 0 {
			last-- // state machines do not see it
		}
		h.logged = append(h.logged, heldEntries{u.EntriesToSave[last].Index, bytes})
		b.total.Add(bytes)
	}
}

// applied is told up to where the state machine has applied the log.
func (b *backlog) applied(h *held, index uint64) {
	h.Lock()
	defer h.Unlock()
	n := 0
	for n < len(h.logged) && h.logged[n].last <= index {
		n++
	}
	b.dropLocked(h, 0, n)
}

// end is told that the replica has ended.
func (b *backlog) end(h *held) {
	h.Lock()
	defer h.Unlock()
	h.ended = true
	b.total.Add(-h.queued)
	h.queued = 0
	b.dropLocked(h, 0, len(h.logged))
}

func (b *backlog) dropLocked(h *held, from, to int) {
	for _, e := range h.logged[from:to] {
		b.total.Add(-e.bytes)
	}
	h.logged = append(h.logged[:from], h.logged[to:]...)
}

// bound takes the entries out of appends for which there is no room, and drops what followers of
// earlier releases tell of their memory, which would stop the proposals here.
func (h *Host) bound(all []raftpb.Message) []raftpb.Message {
	kept := all[:0]
	for _, m := range all {
		if m.Type == raftpb.RateLimit {
			continue
		}
		if m.Type == raftpb.Replicate && len(m.Entries) > 0 {
			if r := h.replica(m.ShardID); r != nil && r.id == m.To && !h.backlog.admit(&r.held, entryBytes(m.Entries)) {
				m.Entries = nil
				h.counters.deferred.Add(1)
			}
		}
		kept = append(kept, m)
	}
	return kept
}

// countedLogs tells the backlog of raft's steps.
type countedLogs struct {
	*brokenLogs
}

// SaveRaftState implements raftio.ILogDB.
func (l *countedLogs) SaveRaftState(updates []raftpb.Update, worker uint64) error {
	l.h.engine.Stepping(worker)
	l.h.clock.stepped(worker)
	for i := range updates {
		u := &updates[i]
		if r := l.h.replica(u.ShardID); r != nil && r.id == u.ReplicaID {
			l.h.backlog.step(&r.held, u, r.leading.Load())
		}
	}
	return l.Store.SaveRaftState(updates, worker)
}
