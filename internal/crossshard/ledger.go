package crossshard

import (
	"bytes"
	"maps"
	"slices"
	"sync"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Commit is a committed cross-shard transaction or commit group. It is immutable.
type Commit struct {
	// Record has the last revision.
	Record *kvdpb.TxnRecord
	// First is the first revision, or 0 if it is not known.
	First int64
}

// CommitOf returns the commit that decides a prepared part at a revision.
func CommitOf(p *kvdpb.Prepared, revision int64) Commit {
	c := Commit{Record: &kvdpb.TxnRecord{Txn: p.Txn, Anchor: p.Anchor, Participants: p.Participants, Revision: revision}, First: revision}
	if p.Staged != nil {
		c.First = p.Staged.FirstRevision
	}
	return c
}

// Keys returns one key of each part. A part stays in the shard of that key until it is decided.
func (c Commit) Keys() [][]byte {
	keys := append(make([][]byte, 0, len(c.Record.Participants)+1), c.Record.Anchor)
	for _, p := range c.Record.Participants {
		// A commit group lists its anchor among the participants.
		if !bytes.Equal(p.GetStart(), c.Record.Anchor) {
			keys = append(keys, p.GetStart())
		}
	}
	return keys
}

// generationSize limits each of a ledger's two generations of commits.
const generationSize = 2048

// Ledger lists the commits that some local replicas have applied and others have not. The stores do
// not show these reliably: only the anchor of an anchor commit has a record, and records are
// removed once the owners have applied the commit, however far this member's replicas lag.
//
// A commit stays listed if this member never applies one of its parts from the log, so readers must
// compare the list with the stores. The zero value is ready for concurrent use.
type Ledger struct {
	mu sync.Mutex
	// recent and older are keyed by the last revision.
	recent, older map[int64]*entry
	// dropped is the highest revision that was skipped, or dropped for lack of space.
	dropped int64
	// observers counts the running calls of Observe.
	observers int
}

type entry struct {
	Commit
	// shards lists the shards that have applied their parts. parts is the total number of parts.
	shards []uint64
	parts  int
}

func (e *entry) complete() bool { return len(e.shards) >= e.parts }

// Applied records that a shard has applied its part. The replica calls it after it has written its
// store, and before it publishes the applied index.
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

// Skipped records that a replica has reached a revision without applying the log, because it has
// opened its store or installed a Raft snapshot.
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

// Observe calls fn and returns the commits that were partly applied at any time during the call.
// The result may lack commits up to the revision dropped.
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
