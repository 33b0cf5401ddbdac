package lineage

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
)

// Table holds what one member knows about the write history of every member's Raft log. Members
// compare their tables to detect logs that were rolled back. It is safe for concurrent use.
type Table struct {
	self    uint64
	removed func(member uint64) bool
	// version counts the changes of the table. runsVersion is the version of the last change that
	// added a run (a process start). Both are written under mu.
	version, runsVersion atomic.Uint64

	mu struct {
		sync.Mutex
		// entries holds the log history of each member, sorted by member ID.
		entries []entry
		decoder decoder
	}
}

// entry is one member's history in the table. version is the table version at which the history
// last changed, and runsVersion the version at which it last gained a run (a process start).
type entry struct {
	history
	version, runsVersion uint64
}

// New returns the empty table of a member. removed reports whether a member has left the cluster,
// and must not block.
func New(self uint64, removed func(member uint64) bool) *Table {
	return &Table{self: self, removed: removed}
}

// Version returns a number that grows with every change.
func (t *Table) Version() uint64 { return t.version.Load() }

// RunsVersion returns the table version at which a run (a process start) was last added. The
// changes since that version contain no new runs, so their encoding is small.
func (t *Table) RunsVersion() uint64 { return t.runsVersion.Load() }

// Load adds an encoded table, or encoded changes, that this member has stored on disk. Changes must
// be loaded after the version of the table that they are based on.
func (t *Table) Load(b []byte) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	all, err := t.mu.decoder.decode(b)
	for _, h := range all {
		t.addLocked(h)
	}
	return err
}

// Begin records the start of this process as a new run in the member's own history. position is the
// first unused write position of its log. The caller must sync the table before any peer connects.
func (t *Table) Begin(position uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var runs []run
	if own := t.findLocked(t.self); own != nil {
		runs = own.runs[max(0, len(own.runs)+1-maxRuns):]
	}
	t.addLocked(history{member: t.self, synced: position, runs: append(runs, run{id: rand.Uint32(), start: position})})
}

// Synced records that this member's log is durable up to a position.
func (t *Table) Synced(position uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if own := t.findLocked(t.self); own != nil && position > own.synced {
		own.synced, own.version = position, t.version.Add(1)
	}
}

// Joined records that this process has caught up with a quorum. It also deletes the histories of
// members that have been removed from the cluster.
func (t *Table) Joined() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.mu.entries = slices.DeleteFunc(t.mu.entries, func(e entry) bool { return e.member != t.self && t.removed(e.member) })
	if own := t.findLocked(t.self); own != nil {
		own.last().joined, own.version = true, t.version.Add(1)
		// Raise runsVersion, as a process start does. The next encoding of the table's changes then
		// includes this member's whole history, and the log store replaces its stored copy of the
		// table.
		own.runsVersion = own.version
		t.runsVersion.Store(own.version)
	}
}

// AppendChanges encodes the changes that the table has had since the given version, and appends
// them to dst. It also returns the current version. Pass version 0 to encode the whole table.
func (t *Table) AppendChanges(dst []byte, after uint64) (_ []byte, version uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.mu.entries {
		if e.version <= after {
			continue
		}
		if e.runsVersion <= after {
			e.runs = e.runs[len(e.runs)-1:]
		}
		dst = appendHistory(dst, e.history)
	}
	return dst, t.version.Load()
}

// Merge applies the encoded table changes that a peer has sent. After an error, the table is
// unchanged. The error is a *Conflict if the changes contradict the table. The conflict's Stop
// field, which says whether this member must exit, is reliable only if the peer has sent its whole
// table.
func (t *Table) Merge(peer uint64, b []byte) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	all, err := t.mu.decoder.decode(b)
	if err != nil {
		return err
	}
	if conflict := t.conflictLocked(peer, all); conflict != nil {
		return conflict
	}
	for _, h := range all {
		if h.member != t.self {
			t.addLocked(h)
		}
	}
	return nil
}

// addLocked merges h, the history of one member's log, into the table. If the table already has a
// history for that member, it keeps the newer of the two.
func (t *Table) addLocked(h history) {
	i, known := t.searchLocked(h.member)
	if !known {
		if h.member != t.self && (len(t.mu.entries) >= maxMembers || t.removed(h.member)) {
			return
		}
		t.mu.entries = slices.Insert(t.mu.entries, i, entry{})
	}
	switch e := &t.mu.entries[i]; {
	case !known || h.last().start > e.last().start:
		h.runs = slices.Clone(h.runs)
		version := t.version.Add(1)
		*e = entry{history: h, version: version, runsVersion: version}
		t.runsVersion.Store(version)
	case h.last().start == e.last().start && (h.synced > e.synced || h.last().joined && !e.last().joined):
		e.synced, e.version = max(e.synced, h.synced), t.version.Add(1)
		e.last().joined = e.last().joined || h.last().joined
	}
}

func (t *Table) searchLocked(member uint64) (int, bool) {
	return slices.BinarySearchFunc(t.mu.entries, member, func(e entry, member uint64) int { return cmp.Compare(e.member, member) })
}

func (t *Table) findLocked(member uint64) *entry {
	if i, known := t.searchLocked(member); known {
		return &t.mu.entries[i]
	}
	return nil
}
