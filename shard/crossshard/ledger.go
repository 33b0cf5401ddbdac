package crossshard

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Commit describes a committed cross-shard transaction, or several such transactions that committed
// together (a commit group). It is immutable.
type Commit struct {
	// Record is the transaction record. Its Revision is the last revision of the commit.
	Record *kvdpb.TxnRecord
	// First is the first revision of the commit, or 0 if it is not known.
	First int64
}

// CommitOf returns the Commit of the cross-shard transaction that p belongs to, given the revision
// at which the transaction committed. p is the prepared part of the transaction in one shard.
func CommitOf(p *kvdpb.Prepared, revision int64) Commit {
	c := Commit{First: revision, Record: &kvdpb.TxnRecord{
		Txn: p.Txn, Anchor: p.Anchor, Participants: p.Participants, PackedParticipants: p.PackedParticipants, Revision: revision,
	}}
	if p.Staged != nil {
		c.First = p.Staged.FirstRevision
	}
	return c
}

// Keys returns one key for each shard that takes part in the transaction. Until the transaction is
// decided, the prepared writes that belong to a key stay in the shard that holds this key.
func (c Commit) Keys() [][]byte {
	participants := ParticipantSpans(c.Record)
	keys := append(make([][]byte, 0, len(participants)+1), c.Record.Anchor)
	for _, p := range participants {
		// Skip the anchor key, which locates the transaction record and is already in the result.
		// The anchor key appears among the participants if several transactions commit together as
		// a group.
		if !bytes.Equal(p.GetStart(), c.Record.Anchor) {
			keys = append(keys, p.GetStart())
		}
	}
	return keys
}

// generationSize limits the number of commits in each of a Ledger's two maps. When the recent map
// is full, the older map is dropped.
const generationSize = 2048

// Ledger lists the cross-shard commits that some replicas on this member have applied and other
// replicas have not.
//
// The shards' stores do not show these commits reliably, for two reasons. First, in one of the
// commit protocols (anchor commit), only one shard has a transaction record. Second, records are
// removed once the shards' owners have applied the commit, even if this member's replicas have not.
//
// The list can have stale entries. A commit stays listed if one of this member's replicas never
// applies it from the Raft log. Readers must therefore compare the list with the stores.
//
// The zero value is ready for concurrent use.
type Ledger struct {
	mu sync.Mutex
	// recent and older hold the newer and the older commits, keyed by each commit's last revision.
	recent, older map[int64]*entry
	// dropped is the highest revision whose commit may be missing from the ledger, because a
	// replica skipped the revision or because the ledger was full.
	dropped int64
	// observers counts the running calls of Observe.
	observers int
}

type entry struct {
	Commit
	// shards lists the shards that have applied their part of the commit. parts is the total number
	// of parts.
	shards []uint64
	parts  int
}

func (e *entry) complete() bool { return len(e.shards) >= e.parts }

// Applied records that a shard has applied its part of a cross-shard commit. The replica calls it
// after it has written its store, and before it publishes the applied index.
func (l *Ledger) Applied(shard uint64, c Commit) {
	l.mu.Lock()
	defer l.mu.Unlock()
	revision := c.Record.Revision
	e := l.recent[revision]
	if e == nil {
		e = l.older[revision]
	}
	if e == nil {
		if l.recent == nil || len(l.recent) == generationSize {
			l.rotateLocked()
		}
		parts := len(c.Keys())
		e = &entry{Commit: c, parts: parts, shards: make([]uint64, 0, parts)}
		l.recent[revision] = e
	}
	if !slices.Contains(e.shards, shard) {
		e.shards = append(e.shards, shard)
	}
	if e.complete() && l.observers == 0 {
		delete(l.recent, revision)
		delete(l.older, revision)
	}
}

// Skipped records that a replica has jumped to a revision without applying the log entries up to
// it. That happens when the replica opens its store or installs a Raft snapshot. Commits up to that
// revision may then be missing from the ledger.
func (l *Ledger) Skipped(revision int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.dropped = max(l.dropped, revision)
}

func (l *Ledger) rotateLocked() {
	for revision := range l.older {
		l.dropped = max(l.dropped, revision)
	}
	l.recent, l.older = map[int64]*entry{}, l.recent
}

// Observe calls fn, and returns the cross-shard commits that were only partly applied on this
// member at any time during that call. The second result is a revision: commits at or below it may
// be missing from the list.
func (l *Ledger) Observe(fn func()) (commits []Commit, dropped int64) {
	l.mu.Lock()
	l.observers++
	l.mu.Unlock()
	fn()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.observers--
	for _, generation := range []map[int64]*entry{l.older, l.recent} {
		for _, e := range generation {
			commits = append(commits, e.Commit)
		}
		if l.observers == 0 {
			maps.DeleteFunc(generation, func(_ int64, e *entry) bool { return e.complete() })
		}
	}
	return commits, l.dropped
}
