package txn

import (
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/pipeline"
	"github.com/kvd-io/kvd/shard/shardstate"
)

type partPhase uint8

const (
	partLatching partPhase = iota
	partLatched
	partReserved
	partPreparing
	partPrepared
)

// part is the state of one cross-shard transaction in this shard: its latches, its phase and its
// prepared writes.
type part struct {
	x  *Table
	id string
	// latch is the request of an ordered part, and spans are its keys.
	latch *kvdpb.PartLatch
	spans []keyspace.Span

	guard   latch.Guard
	wait    latch.Wait
	latches []latch.Latch
	// covered caches the result of coverage.
	covered atomic.Pointer[latch.Coverage]
	// leases are the client leases that the part may attach keys to. refused means that one of them
	// does not exist.
	leases  []int64
	refused bool
	// size is the number of bytes for which the pipeline has admitted the part.
	size int
	// bulkBytes is the total size of the bulk deletes that were planned under the latches.
	bulkBytes atomic.Int64

	// Guarded by Table.mu.
	phase partPhase
	// req is the coordinator's pending request. It gets its response when the transaction's current
	// phase, such as latching or preparing, is complete.
	req      *Request
	deadline time.Time
	timer    *time.Timer
	// unwatch stops monitoring the member that coordinates the transaction. orphan is set if the
	// coordinating member was lost.
	unwatch  func() bool
	orphan   bool
	prepared *kvdpb.Prepared
	since    time.Time
	// hold blocks the shard's queued writes while the part is reserved or prepared, so that they
	// request no revisions.
	hold pipeline.Hold
	// decided is set once the transaction's outcome is known. sent is set once that decision is in
	// the write pipeline. lazy is set if the decision may wait for the shard's next log entry.
	decided, sent, lazy bool
	revision            int64
	waiting             []*Request
	// awaited identifies the shards that have been queried for the transaction's outcome for a long
	// time without a result. It has one key from each of those shards.
	awaited [][]byte

	// aborted is set if a group was aborted while its part was on the way into the log.
	aborted bool

	// group is set if the part belongs to a commit group that began in this epoch.
	group *groupPart
	// users counts the part itself, and the groups that have borrowed its latches.
	users atomic.Int32
}

func newPart(x *Table, id string) *part {
	p := &part{x: x, id: id}
	p.users.Store(1)
	return p
}

// granted reports whether the part has its latches, and is not being logged yet.
func (p *part) granted() bool { return p.phase == partLatched || p.phase == partReserved }

// letGo releases a granted part that was removed from the table, or returns borrowed latches.
func (p *part) letGo() {
	if p.group != nil {
		p.x.env.Pipeline.Unreserve(&p.hold)
		p.endTurn()
	} else if p.users.Add(-1) == 0 {
		p.unlatch()
	}
}

func (p *part) setSpans(spans []*kvdpb.KeySpan, leases []int64) {
	p.leases = leases
	p.spans = shardstate.SpansOf(spans)
	p.latches = make([]latch.Latch, len(spans))
	for i, s := range spans {
		p.latches[i] = latch.Latch{Span: p.spans[i], Write: s.GetWrite()}
	}
	p.latches = LatchLeases(p.latches, leases)
}

// covers reports whether the transaction has latched all keys of span.
func (p *part) covers(span keyspace.Span) bool { return p.coverage().Covers(span) }

// LatchLeases appends a shared (read) latch for each of the given leases to latches.
func LatchLeases(latches []latch.Latch, leases []int64) []latch.Latch {
	for _, id := range leases {
		latches = append(latches, latch.Latch{Span: keyspace.LeaseLatch(id)})
	}
	return latches
}

// coverage returns the latched keys in a form that is fast to search.
func (p *part) coverage() *latch.Coverage {
	if c := p.covered.Load(); c != nil {
		return c
	}
	c := latch.CoverageOf(p.latches)
	p.covered.Store(&c)
	return &c
}

// unlatch releases the latches of an ordered part, and stops counting it as admitted.
func (p *part) unlatch() {
	p.x.env.Latches.Release(&p.guard)
	p.x.env.Pipeline.Discharge(p.size)
}
