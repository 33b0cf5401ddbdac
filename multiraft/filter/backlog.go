package filter

import (
	"sync"
	"sync/atomic"

	"github.com/lni/dragonboat/v4/raftpb"
)

// maxBacklog is the default of Backlog.Limit.
const maxBacklog = 128 << 20

// Backlog limits the memory of entries that local followers have received and not yet applied. It
// matters when this member's disk is stalled or slower than the leaders' disks.
//
// Dragonboat's own limits do not solve this. Its queue limit applies to each replica separately.
// Its limit for the in-memory log makes a leader reject proposals for at least ten election
// timeouts, so one slow member would stop all writes. Instead, a member removes the entries from
// incoming appends while its backlog is full.
//
//   - The result is a valid empty append. The follower still votes, confirms reads and keeps its
//     leader. Its response shows the leader which entries to send again.
//   - A quorum without this member commits at full speed.
//   - A replica without unapplied entries accepts an append of any size, until the backlog is twice
//     the limit. A stuck replica therefore does not starve the other replicas.
//   - Entries count toward the backlog until they are applied, overwritten or replaced by a
//     snapshot. Entries that Raft rejects count until Raft has processed the replica's message
//     queue.
//
// Leaders need no such limit. shard.Limits bounds their unapplied proposals, and package multiraft
// bounds the send queue per member. A leader reads the entries for a follower that is further
// behind from disk.
type Backlog struct {
	// Limit is the maximum size of the unapplied entries of all replicas together, in bytes.
	Limit int64
	total atomic.Int64
}

// held tracks the entries that one replica has received and not yet applied.
type held struct {
	sync.Mutex
	// queued is the size of the entries that have arrived since Raft last processed the replica's
	// message queue. logged lists the entries that Raft has appended but that are not applied yet,
	// in log order.
	queued  int64
	logged  []heldEntries
	stopped bool
}

// heldEntries describes consecutive unapplied log entries: the index of the last entry, and their
// total size.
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

// limitBacklog strips the entries from incoming appends if they do not fit into the [Backlog].
func (c *Chain) limitBacklog(b Batch) Batch {
	for i := range b.Messages {
		m := &b.Messages[i]
		if m.Type != raftpb.Replicate || len(m.Entries) == 0 {
			continue
		}
		if r := c.cfg.Replica(m.ShardID); r != nil && r.ID == m.To && !c.Backlog.admit(r, entryBytes(m.Entries)) {
			m.Entries = nil
			c.Deferred.Add(1)
		}
	}
	return b
}

// Bytes returns the current size of the backlog.
func (b *Backlog) Bytes() int64 { return b.total.Load() }

// admit reports whether incoming entries of the given size fit into the backlog, and adds them to
// it if they do.
func (b *Backlog) admit(r *Replica, bytes int64) bool {
	h := &r.held
	h.Lock()
	defer h.Unlock()
	total := b.total.Load()
	fits := total+bytes <= b.Limit
	if h.queued == 0 && len(h.logged) == 0 {
		fits = total < 2*b.Limit
	}
	if h.stopped || !fits {
		return false
	}
	h.queued += bytes
	b.total.Add(bytes)
	return true
}

// Stepped updates the backlog with the entries that Raft appends to a replica's log after it has
// processed the replica's message queue. Dragonboat's step worker calls it. A leader's own entries
// do not count.
func (b *Backlog) Stepped(r *Replica, u *raftpb.Update, leading bool) {
	h := &r.held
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
	if bytes := entryBytes(u.EntriesToSave); !leading && !h.stopped && bytes > 0 {
		last := len(u.EntriesToSave) - 1
		for len(u.EntriesToSave[last].Cmd) == 0 {
			last-- // skip empty entries, which the state machine never sees
		}
		h.logged = append(h.logged, heldEntries{u.EntriesToSave[last].Index, bytes})
		b.total.Add(bytes)
	}
}

// Applied releases a replica's entries up to an index. The apply worker calls it.
func (b *Backlog) Applied(r *Replica, index uint64) {
	h := &r.held
	h.Lock()
	defer h.Unlock()
	n := 0
	for n < len(h.logged) && h.logged[n].last <= index {
		n++
	}
	b.dropLocked(h, 0, n)
}

// Stopped removes all entries of a stopped replica from the backlog. The backlog accepts no further
// entries for that replica.
func (b *Backlog) Stopped(r *Replica) {
	h := &r.held
	h.Lock()
	defer h.Unlock()
	h.stopped = true
	b.total.Add(-h.queued)
	h.queued = 0
	b.dropLocked(h, 0, len(h.logged))
}

func (b *Backlog) dropLocked(h *held, from, to int) {
	for _, e := range h.logged[from:to] {
		b.total.Add(-e.bytes)
	}
	h.logged = append(h.logged[:from], h.logged[to:]...)
}
