package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/eval"
	"github.com/kvd-io/kvd/shard/ownership"
)

// confirm ends a group without effects as a linearizable read. It gets the current revision while
// the latches are held. Each owner then confirms that it had not been replaced by that time, and
// releases its shard.
func (g *group) confirm() error {
	ctx, cancel := context.WithTimeout(g.ctx, g.c.cfg.Timeout)
	defer cancel()
	grant, err := g.requestRevisions(ctx, 0)
	if auth := g.txns[0].Auth; err == nil && auth != grant.Reading.AuthVersion && auth != ownership.AuthExempt {
		err = ownership.ErrOldAuth
	}
	if err != nil {
		return g.abandon(err)
	}
	step := &kvdpb.PartRequest_Confirm{Confirm: &kvdpb.PartConfirm{
		Revision: grant.First, SeqEpoch: grant.Reading.SeqEpoch, Reading: int64(grant.Reading.Reading),
	}}
	errs := make(chan error, len(g.shards))
	g.remoteFirst(func(p *participant) {
		g.send(p.owner, &kvdpb.PartRequest{Txn: g.id, Epoch: p.reply.Epoch, Step: step}, func(_ *kvdpb.PartReply, err error) { errs <- err })
	})
	// The owners release their shards independently, so other groups need not wait for the slowest.
	g.free()
	for range g.shards {
		select {
		case err = <-errs:
		case <-ctx.Done():
			err = ctx.Err()
		}
		if err != nil {
			return g.abandon(err)
		}
	}
	g.revisions.First = grant.First + 1
	return nil
}

// requestRevisions gets n revisions, or the current revision if n is zero. That needs no quorum
// round if all transactions were confirmed in a sequencer epoch that all owners admit.
func (g *group) requestRevisions(ctx context.Context, n int) (ownership.Grant, error) {
	s, epoch, auth := g.c.cfg.Sequencer, g.txns[0].ConfirmedIn, g.txns[0].Auth
	if epoch != 0 && !slices.ContainsFunc(g.txns, func(x *txn) bool { return x.ConfirmedIn != epoch }) &&
		!slices.ContainsFunc(g.shards, func(p *participant) bool { return p.reply.SequencerEpoch != epoch }) {
		if grant, ok, err := s.TryConfirmed(epoch, n, auth); ok {
			return grant, err
		}
	}
	if n == 0 {
		return s.Current(ctx)
	}
	return s.Allocate(ctx, n, auth)
}

// abandon releases the shards of a group that has staged nothing, and returns its clients' error.
func (g *group) abandon(cause error) error {
	for _, p := range g.shards {
		g.release(p.owner, g.id)
	}
	if errors.Is(cause, ownership.ErrOldAuth) {
		return ownership.ErrOldAuth
	}
	return ErrRetry
}

// commit gets the group's revisions, stages its parts and sends the decision.
func (g *group) commit() error {
	ctx, cancel := context.WithTimeout(g.ctx, 2*g.c.cfg.Timeout)
	defer cancel()
	grant, err := g.requestRevisions(ctx, g.revisions.Count)
	if err != nil {
		return g.abandon(err)
	}
	g.revisions.First = grant.First
	outcomes := make(chan outcome, len(g.shards))
	g.stage(ctx, grant.Reading.SeqEpoch, outcomes)
	// If an owner has failed, the others may finish the group long before this member finds out.
	defer time.AfterFunc(g.c.stallTimeout(), g.free).Stop()
	for range g.shards {
		result := undecided
		select {
		case result = <-outcomes:
		case <-ctx.Done():
		}
		switch result {
		case undecided:
			// The owners find out the outcome among themselves.
			return ErrUnknown
		case neverStaged:
			g.decide(0)
			return ErrRetry
		case absent:
			// If the group has committed, all shards have applied it and ignore the abort.
			g.decide(0)
			return ErrUnknown
		}
	}
	g.decide(g.lastRevision())
	return nil
}

func (g *group) lastRevision() int64 { return g.revisions.First + int64(g.revisions.Count) - 1 }

// outcome is what the coordinator knows about a shard's part.
type outcome int

const (
	undecided outcome = iota
	staged
	neverStaged
	// absent means that the part will never be staged, or that the whole group is finished.
	absent
)

// stage sends each shard its part. outcomes gets at most one element per shard.
func (g *group) stage(ctx context.Context, sequencerEpoch uint64, outcomes chan<- outcome) {
	list := g.packParticipants()
	g.remoteFirst(func(p *participant) {
		m := &kvdpb.PartRequest{Txn: g.id, Epoch: p.reply.Epoch, Step: &kvdpb.PartRequest_Stage{Stage: &kvdpb.PartStage{
			Anchor: p.reply.FirstKey, PackedParticipants: list, SequencerEpoch: sequencerEpoch,
			Transactions: uint32(p.used), Joined: uint32(len(p.joined)),
			Writes: &kvdpb.StagedWrites{
				FirstRevision: g.revisions.First, LastRevision: g.lastRevision(), Batch: p.encode(g.revisions),
				DeliverWithDecision: g.deliverWithDecision,
			},
		}}}
		g.send(p.owner, m, func(reply *kvdpb.PartReply, err error) {
			if err == nil && reply.Outcome == kvdpb.PartReply_STAGED {
				outcomes <- staged
			} else {
				go func() { outcomes <- g.stageAgain(ctx, p, m, reply, err) }()
			}
		})
	})
}

// packParticipants returns the list of participants that every part gets.
func (g *group) packParticipants() (list []byte) {
	for _, p := range g.shards {
		list = crossshard.AppendParticipant(list, crossshard.Participant{Key: p.reply.FirstKey, Generation: p.reply.Generation, Epoch: p.reply.Epoch})
	}
	return list
}

// encode returns the shard's writes with their revisions, or nil if there are none.
func (p *participant) encode(revisions eval.AssignedRevisions) []byte {
	if len(p.writes) == 0 {
		return nil
	}
	for i := range p.writes {
		t := &p.writes[i]
		t.Revision = revisions.First + (t.Revision - eval.ProvisionalRevision(0))
		revisions.ResolveEffects(t.Effects)
	}
	// The format of History is used because it stores the sub-revision of every effect.
	return (&command.Batch{History: true, Txns: p.writes}).Encode()
}

// stageAgain finds the outcome of a part whose first response, reply or err, did not confirm it. It
// prefers sending the part again to an abort, which would leave a gap in the revisions.
func (g *group) stageAgain(ctx context.Context, p *participant, m *kvdpb.PartRequest, reply *kvdpb.PartReply, err error) outcome {
	delay, giveUp := timeutil.NewBackoff(minRetryDelay, maxRetryDelay), time.Now().Add(g.c.stallTimeout())
	for err != nil && g.cluster.Delivery(err) == NotSent {
		if g.cluster.Owner(p.id) != p.owner.member || time.Now().After(giveUp) || !delay.Wait(ctx) {
			return neverStaged
		}
		reply, err = g.call(ctx, p.owner, m)
	}
	if err != nil && g.cluster.Delivery(err) == Refused || reply.GetOutcome() == kvdpb.PartReply_ABORTED {
		// The only copy that was sent has been refused.
		return neverStaged
	}
	for {
		switch reply.GetOutcome() {
		case kvdpb.PartReply_STAGED, kvdpb.PartReply_COMMITTED:
			return staged
		case kvdpb.PartReply_ABORTED:
			if reply.Horizon != nil && reply.GetHorizon() < g.revisions.First {
				return neverStaged
			}
			return absent
		}
		if !delay.Wait(ctx) {
			return undecided
		}
		// The part has arrived if its owner is local or has responded. An inquiry is then enough.
		if err == nil || p.owner.member == g.c.cfg.Member {
			record := &kvdpb.TxnRecord{Txn: g.id, Anchor: p.reply.FirstKey, Generation: p.reply.Generation, Epoch: p.reply.Epoch}
			m = &kvdpb.PartRequest{Txn: g.id, Step: &kvdpb.PartRequest_Inquire{Inquire: &kvdpb.PartInquire{Record: record}}}
		}
		reply, err = g.cluster.Call(ctx, p.reply.FirstKey, m)
	}
}

// decide sends the group's last revision to all shards, or 0 for an abort. Once all have applied a
// commit, it removes their records. If a message is lost, the owners finish by themselves.
func (g *group) decide(revision int64) {
	var applied atomic.Int64
	shards := g.shards
	decision := &kvdpb.PartRequest{Txn: g.id, Step: &kvdpb.PartRequest_Decide{Decide: &kvdpb.PartDecide{Revision: revision, Lazy: revision != 0}}}
	g.remoteFirst(func(p *participant) {
		g.send(p.owner, decision, func(_ *kvdpb.PartReply, err error) {
			if p.applied != nil {
				p.applied <- err
			}
			if err != nil || revision == 0 || applied.Add(1) < int64(len(shards)) {
				return
			}
			forget := &kvdpb.PartRequest{Txn: g.id, Step: &kvdpb.PartRequest_Forget{Forget: &kvdpb.PartForget{Lazy: true}}}
			for _, p := range shards {
				g.send(p.owner, forget, nil)
			}
		})
	})
}
