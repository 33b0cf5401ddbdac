package txn

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/latch"
	"github.com/kvd-io/kvd/shard/pipeline"
)

// maxInlineStage is the size up to which a part is staged on the caller's goroutine.
const maxInlineStage = 64 << 10

// doStage logs a commit group's part, if the shard is still reserved for it.
func (x *Table) doStage(req *Request, s *kvdpb.PartStage) {
	x.mu.Lock()
	p := x.mu.byID[string(req.Part.GetTxn())]
	reserved := p != nil && p.phase == partReserved && req.Part.GetEpoch() == x.env.Epoch && !x.mu.closed &&
		bytes.Equal(s.GetAnchor(), p.group.reply.FirstKey)
	if reserved {
		p.phase, p.req, p.since = partPreparing, req, time.Now()
	}
	x.mu.Unlock()
	switch {
	case !reserved:
		x.doInquire(req, &kvdpb.PartInquire{Record: &kvdpb.TxnRecord{Anchor: s.GetAnchor()}})
	case len(s.GetWrites().GetBatch()) > maxInlineStage:
		x.env.Go(func() { p.stage(s) })
	default:
		p.stage(s)
	}
}

func (p *part) stage(s *kvdpb.PartStage) {
	x := p.x
	if err := p.buildPrepared(s); err != nil {
		x.env.Log.Error("rejected an invalid part of a cross-shard transaction", zap.Error(err))
		x.remove(p)
		p.letGo()
		p.req.Done(nil, ErrLatchLost)
		return
	}
	if invariants.Enabled {
		x.env.Latches.CheckHeld(p.latches)
	}
	x.env.Counters.Writes.Add(int64(s.Transactions))
	x.env.Counters.CrossShard.Add(int64(s.Transactions - min(s.Joined, s.Transactions)))
	x.env.Counters.WrittenBytes.Add(int64(len(s.GetWrites().GetBatch())))
	x.env.Horizon.Answered(s.SequencerEpoch)
	x.env.Pipeline.Stage(pipeline.Step{Prepare: p.prepared, Done: p.staged})
}

// buildPrepared sets p.prepared and p.group.writes. It validates the coordinator's writes, so that
// nothing enters the log that could fail to apply.
func (p *part) buildPrepared(s *kvdpb.PartStage) error {
	w := s.GetWrites()
	txns, err := DecodeStaged(w)
	bulk := command.HasBulkDeletes(w.GetBatch())
	switch {
	case err != nil:
		return err
	case w.GetFirstRevision() <= p.group.reply.Floor || w.LastRevision < w.FirstRevision ||
		len(txns) > 0 && (txns[0].Revision < w.FirstRevision || txns[len(txns)-1].Revision > w.LastRevision):
		return errors.New("its revisions are out of order")
	case !crossshard.ContainsParticipant(s, s.Anchor):
		return errors.New("its list of participants is malformed or does not include this shard")
	case bulk && !w.DeliverWithDecision:
		return errors.New("it has a bulk delete, whose events must wait for the decision")
	}
	prepared := &kvdpb.Prepared{Txn: []byte(p.id), Anchor: s.Anchor, Participants: s.Participants, PackedParticipants: s.PackedParticipants, Staged: w}
	if prepared.Spans, err = p.checkEffects(txns); err != nil {
		return err
	}
	slices.Sort(p.leases)
	prepared.Leases = slices.Compact(p.leases)
	p.prepared, p.group.writes = prepared, newStagedWrites(txns, bulk)
	return nil
}

// checkEffects checks that the effects are valid and latched. It returns one span that covers them,
// or none if there are no effects.
func (p *part) checkEffects(txns []command.Txn) ([]*kvdpb.KeySpan, error) {
	var hull keyspace.Span
	for i := range txns {
		for j := range txns[i].Effects {
			e := &txns[i].Effects[j]
			span := spanOfEffect(e)
			latched := func(p *part) bool { return p.coverage().Writes(span) }
			switch {
			case span.Empty() || !wellFormed(&txns[i], j):
				return nil, fmt.Errorf("revision %d has a malformed write", txns[i].Revision)
			case !latched(p) && !slices.ContainsFunc(p.group.borrowed, latched):
				return nil, fmt.Errorf("revision %d writes a key that is not latched", txns[i].Revision)
			}
			hull = latch.Hull([]keyspace.Span{hull, span})
		}
	}
	if hull.Empty() {
		return nil, nil
	}
	return []*kvdpb.KeySpan{{Start: hull.Start, End: hull.End, Write: true}}, nil
}

// wellFormed reports whether the store would accept the i-th effect of t.
func wellFormed(t *command.Txn, i int) bool {
	e := &t.Effects[i]
	validPut := func(create, version int64) bool { return version >= 1 && create >= 0 && create < t.Revision }
	switch {
	case e.Gap || t.Subs == nil:
		return false
	case !e.Tombstone:
		return e.Ended == nil && e.Bulk == nil && validPut(e.Create, e.Version)
	case e.Bulk != nil:
		return e.Ended == nil && e.Bulk.Count > 0 && t.Subs[i] <= math.MaxInt64-e.Bulk.Count
	}
	return e.Ended == nil || e.Ended.Sub < t.Subs[i] && validPut(e.Ended.Create, e.Ended.Version)
}

func spanOfEffect(e *mvcc.Effect) keyspace.Span {
	if e.Bulk != nil {
		return e.BulkSpan()
	}
	return keyspace.Key(e.Key)
}

// staged responds to the Stage step, once the part is applied or the ownership has ended.
func (p *part) staged(err error) {
	x, g := p.x, p.group
	if err != nil {
		x.remove(p)
		p.endTurn()
		p.req.Done(nil, err)
		return
	}
	x.mu.Lock()
	p.phase, x.mu.learned = partPrepared, max(x.mu.learned, p.prepared.Staged.LastRevision)
	if p.aborted {
		x.decideLocked(p, 0)
		x.sendDueLocked()
	}
	x.mu.Unlock()
	x.reply(p.req, &kvdpb.PartReply{Outcome: kvdpb.PartReply_STAGED})
	x.Recover()
	now := time.Now()
	for i := range g.writes.txns {
		x.env.NoteSlow(g.writes.txns[i].Revision, g.arrived, g.reserved, p.since, now)
	}
}

// commitLazilyLocked queues the commit of a group for the shard's next log entry, and makes its
// writes visible to later ones. The caller must then end the group's turn. It returns false, and
// does nothing, if the part has to keep its latches until it is applied.
func (p *part) commitLazilyLocked(revision int64) bool {
	if p.group == nil || p.decided || p.group.writes.bulk || revision != p.prepared.Staged.LastRevision {
		return false
	}
	previous := p.x.unapplied.Swap(p.group.writes)
	invariants.Assert(previous == nil, "shard: two commit groups are decided but not applied")
	p.lazy = true
	p.x.decideLocked(p, revision)
	p.x.sendDueLocked()
	invariants.Assert(p.sent, "shard: the decision of a commit group waits for another transaction")
	return true
}
