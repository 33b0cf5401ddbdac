package shard

import (
	"bytes"
	"crypto/rand"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/base/invariants"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/internal/pipeline"
)

// commitGroup commits a group of cross-shard transactions whose shards are all owned by this
// member, in one Raft round trip. This protocol is called parallel commit, and requires cluster
// compatibility level 6.
//
// # The protocol
//
// The transactions hold their latches and have consecutive revisions. Each of their shards, the
// participants, logs one Prepare with the group's writes to that shard. These writes are called the
// shard's part, and a part is staged once it is in the log. The group is committed exactly when
// every participant's log has its part. This member sees that when it has applied all parts, and
// responds to the clients. Each participant then logs the outcome (the decision) with its next
// entry, which applies the writes and leaves a record. The records are removed once all
// participants have applied the decision.
//
// A staged part is a prepared part of txnParts, and invariants 1 to 4 and 6 of that type hold for
// it. Unlike there, no single shard (anchor) decides the outcome. Each participant is identified by
// its first key, and keeps its record at that key. A split never moves that key.
//
// # Invariants
//
//  1. A part is proposed only in the ownership period ([tenure]) that granted its latches, and is
//     never proposed again in a later epoch. So a part that is missing when its epoch ends will
//     never be staged.
//  2. Every owner has its part in its table of transactions before the first part is proposed. So a
//     shard that is asked about a group, and has neither a part nor a record, will never stage it.
//  3. A part is committed only if all parts are staged, and aborted only if one will never be. A
//     participant that does not learn the decision queries all other participants (inquireGroup). A
//     record is removed only after every participant has applied the decision, so an undecided
//     participant cannot mistake a commit for an abort.
//  4. Revisions are requested while no participant has an undecided part, and a staged part blocks
//     its shard's queued writes until its decision is queued. Every later write follows that
//     decision in the log, so each shard applies revisions in order. If the decision is lost with
//     its epoch, the writes behind it are not proposed again.
//  5. A transaction holds its latches in a shard until that shard has applied the decision. So
//     reads wait for writes that were acknowledged but are not yet in the store.
//  6. A client is told that nothing was written only if this member has seen a participant's epoch
//     end before its part was staged. The result of a query to other participants never reaches a
//     client: a deposed owner can be told "aborted" about a group that committed and whose records
//     were removed.
//  7. A shard that is frozen for a merge still responds to queries (answerFrozen). Otherwise two
//     merges could each wait for a part whose other participant the other merge has frozen.
//  8. If a group may write a key in several revisions ([txnChain]), each part lists its own shard
//     twice among the participants. No member, of any release, then finds as many parts as
//     participants. So the events are delivered with the decision, when the store has their
//     previous values. Recovery and crossshard.Ledger skip a part's own shard anyway.
//
// Except in case 8, watches do not wait for the decisions on a member that has applied all parts
// (StagedSink).
//
// Assertions check 3 for the coordinating member, 4 (package pipeline, checkEvents) and 5.
// tests/model/parallel.pml covers 1 to 6, and the scripts parallel_* in testdata cover 1 and 3 to
// 8.
type commitGroup struct {
	chains []*txnChain
	// requests is the total number of client requests that commit in this group.
	requests int
	parts    []*txnPart
	revision int64
	proposed time.Time
	// unapplied counts the participants that have not applied the decision.
	unapplied atomic.Int32

	mu struct {
		sync.Mutex
		// unstaged counts the participating shards that have not yet applied their Prepare.
		unstaged int
		// aborted means that the Prepare of one participating shard will never be applied.
		aborted bool
	}
}

const (
	groupIDBytes = 16
	// If a group has at least answerApartFrom transactions, their responses are sent on another
	// goroutine. Sending them would otherwise delay the apply goroutine too long.
	answerApartFrom = 64
)

// stageGroup implements pipeline.Env.Stage.
func stageGroup(writes []*pipeline.CrossWrite) map[*pipeline.Pipeline]pipeline.Step {
	id := make([]byte, groupIDBytes)
	// crypto/rand.Read never fails.
	_, _ = rand.Read(id)
	last := writes[len(writes)-1]
	g := &commitGroup{chains: make([]*txnChain, len(writes)), revision: last.Revision + int64(last.Revisions) - 1, proposed: time.Now()}
	for i, w := range writes {
		g.chains[i] = w.Sender.(*txnChain)
		g.join(g.chains[i], id)
	}
	g.mu.unstaged = len(g.parts)
	g.unapplied.Store(int32(len(g.parts)))
	participants := make([]*kvdpb.KeySpan, len(g.parts))
	generations, epochs := make([]uint64, len(g.parts)), make([]uint64, len(g.parts))
	for i, p := range g.parts {
		t := p.x.t
		first := keyspace.Key(t.Served().Start)
		participants[i], generations[i], epochs[i] = &kvdpb.KeySpan{Start: first.Start, End: first.End}, t.view().Generation(), t.epoch
	}
	repeatsKeys := slices.ContainsFunc(writes, func(w *pipeline.CrossWrite) bool { return w.Revisions > 1 })
	steps := make(map[*pipeline.Pipeline]pipeline.Step, len(g.parts))
	for i, p := range g.parts {
		p.prepared = &kvdpb.Prepared{Txn: id, Anchor: participants[i].Start, Participants: participants, Staged: &kvdpb.StagedWrites{
			FirstRevision: writes[0].Revision, LastRevision: g.revision, Generations: generations, Epochs: epochs,
		}}
		if repeatsKeys { // invariant 8
			p.prepared.Participants = append(slices.Clip(participants), participants[i])
		}
		p.encodeMembers()
		// Ignore the result of p.x.add. It fails only if the shard's ownership has ended, and then
		// the write pipeline fails the Prepare anyway.
		p.x.add(p)
		steps[p.x.t.pipeline] = pipeline.Step{Prepare: p.prepared, Hold: &p.hold, Done: func(err error) { g.staged(p, err) }}
	}
	return steps
}

// join adds a chain of conflicting requests ([txnChain]) to the commit group, and gives the
// requests their revisions. It sorts the requests' writes by shard into g.parts.
func (g *commitGroup) join(c *txnChain, id []byte) {
	c.assign(c.out.Revision)
	g.requests += len(c.links)
	for _, x := range c.links {
		writer := x.w.req.Writer.Append(nil)
		for j := range x.parts {
			member := &x.parts[j]
			if invariants.Enabled {
				member.checkLatched()
			}
			member.out.Txn.Revision, member.out.Txn.Writer = x.w.out.Txn.Revision, writer
			p := g.partIn(member.t, id)
			p.members = append(p.members, member)
		}
	}
}

// partIn returns the commit group's state in the shard that t owns, and creates that state if
// necessary.
func (g *commitGroup) partIn(t *tenure, id []byte) *txnPart {
	for _, p := range g.parts {
		if p.x.t == t {
			return p
		}
	}
	p := &txnPart{x: &t.parts, id: string(id), phase: partPreparing, since: g.proposed, group: g, done: make(chan struct{})}
	p.w.first, p.w.t = t, t
	g.parts = append(g.parts, p)
	return p
}

// encodeMembers fills in p.prepared with the writes and leases that the transactions of a parallel
// commit have in this shard.
func (p *txnPart) encodeMembers() {
	// Set History although these writes are not from a standby's source. That format is used
	// because it stores the sub-revision of every effect.
	batch := command.Batch{History: true, Txns: make([]command.Txn, 0, len(p.members))}
	var first, last []byte
	for _, m := range p.members {
		p.prepared.Leases = append(p.prepared.Leases, m.leases...)
		if len(m.out.Txn.Effects) > 0 {
			batch.Txns = append(batch.Txns, m.out.Txn)
		}
		for i := range m.out.Txn.Effects {
			key := m.out.Txn.Effects[i].Key
			if first == nil || bytes.Compare(key, first) < 0 {
				first = key
			}
			if bytes.Compare(key, last) > 0 {
				last = key
			}
		}
	}
	slices.Sort(p.prepared.Leases)
	p.prepared.Leases = slices.Compact(p.prepared.Leases)
	if first != nil {
		p.prepared.Staged.Batch = batch.Encode()
		p.prepared.Spans = []*kvdpb.KeySpan{{Start: bytes.Clone(first), End: keyspace.Key(last).End, Write: true}}
	}
}

// staged is called once for each participating shard, when its Prepare has been applied or has
// failed. The group commits when the last Prepare has been applied.
func (g *commitGroup) staged(p *txnPart, err error) {
	x := p.x
	if err != nil {
		// Only remove the transaction from the shard's table. Its latches were already released
		// when the shard's ownership ended.
		x.remove(p)
		g.fail(err)
		return
	}
	x.mu.Lock()
	// Leave p.floor, the lower bound on this group's revisions, at 0. The shard then assumes that
	// the group may have lower revisions than any other transaction. So it logs no other commit
	// until the group is decided. That order is correct, because transactions that prepare later
	// get larger revisions.
	p.phase, x.mu.learned = partPrepared, max(x.mu.learned, g.revision)
	x.mu.Unlock()
	x.recover()
	g.mu.Lock()
	g.mu.unstaged--
	committed, aborted := g.mu.unstaged == 0, g.mu.aborted
	g.mu.Unlock()
	switch {
	case aborted:
		invariants.Assert(!committed, "shard: an aborted commit group has staged all parts")
		x.decide(p.id, 0, false)
	case committed:
		g.commit()
	}
}

// fail fails the group's transactions after one shard's Prepare failed with err. If that Prepare is
// known not to be in the log, fail aborts the group. If err is ambiguous, the other participating
// shards query the outcome themselves.
func (g *commitGroup) fail(err error) {
	if !errors.As(err, new(*AmbiguousError)) {
		err = pipeline.ErrNotStaged
		g.mu.Lock()
		g.mu.aborted = true
		g.mu.Unlock()
		for _, p := range g.parts {
			p.x.decide(p.id, 0, false)
		}
	}
	for _, c := range g.chains {
		for _, x := range c.links {
			x.fail(err)
		}
	}
}

// commit queues the commit decision in every participating shard, and responds to the clients.
func (g *commitGroup) commit() {
	for _, p := range g.parts {
		p.x.acknowledged.Store(&p.done)
		p.x.decide(p.id, g.revision, true)
	}
	// Resume the shards' write pipelines only after the decision is queued in all of them. They
	// then become ready together, so the next group of cross-shard writes can use all of these
	// shards.
	for _, p := range g.parts {
		p.x.t.pipeline.Decided()
	}
	if g.requests >= answerApartFrom {
		go g.answer()
		return
	}
	g.answer()
}

func (g *commitGroup) answer() {
	now := time.Now()
	for _, c := range g.chains {
		for _, x := range c.links {
			if len(x.w.result.Effects) > 0 {
				x.w.noteSlow(g.proposed, now)
			}
		}
		c.succeed()
	}
}

// decisionApplied releases the group's latches in a shard that has applied the commit or abort.
// Once all participating shards have applied it, decisionApplied removes the record of the outcome
// from each shard.
func (g *commitGroup) decisionApplied(p *txnPart) {
	if invariants.Enabled {
		for _, m := range p.members {
			m.checkLatched()
		}
	}
	for _, m := range p.members {
		m.letGo()
	}
	p.x.acknowledged.CompareAndSwap(&p.done, nil)
	close(p.done)
	if g.unapplied.Add(-1) == 0 {
		for _, p := range g.parts {
			p.x.forget(p.id, true)
		}
	}
}
