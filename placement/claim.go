package placement

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
	"github.com/kvd-io/kvd/version"
)

// OnLeader notifies the node that the placement group's raft leader may have changed. It does not
// block.
func (n *Node) OnLeader() {
	n.leader.checkLeader()
	n.claimant.leaderChanged()
}

// leaderChanged wakes the ownership loop after a raft leader change. If a proposal from a term that
// has ended is still pending, it also cancels the wait for that proposal.
func (c *claimant) leaderChanged() {
	if st := c.pending.Load(); st != nil {
		if leader, term := c.cfg.Raft.Leader(); leader != c.cfg.Replica || term != st.term {
			st.cancel()
		}
	}
	c.checkOwnership.signal()
}

// termProposal is a pending proposal that this member made as the raft leader in the given term. If
// the term ends, the proposal's outcome may stay unknown for a long time. So leaderChanged then
// calls cancel, which stops the wait for the outcome.
type termProposal struct {
	term   uint64
	cancel context.CancelFunc
}

// claimant makes this member the sequencer while it is the placement group's raft leader, by
// proposing an ownership claim. It also gives up the role gracefully.
type claimant struct {
	*local
	seq     *sequencer.Sequencer
	leaving *leaving
	// checkOwnership wakes the loop that claims the sequencer role (runOwnership). checkYield wakes
	// the loop that gives up the role if a majority of the members is shutting down (runYield).
	checkOwnership, checkYield wake
	// hold is true while this member must not claim ownership, because it is handing the sequencer
	// role to another member or a majority of the members is shutting down.
	hold atomic.Bool
	// takeOver is set when the previous sequencer asks this member to take over. It holds the epoch
	// that the previous sequencer released.
	takeOver atomic.Uint64
	// pending is the proposal that proposeInTerm is waiting for, if any.
	pending atomic.Pointer[termProposal]
	// told is the last epoch for which logServing has logged that this member is the sequencer.
	told uint64
	// campaigns counts the raft elections that this member has started in order to take over from
	// the sequencer that released the given epoch.
	campaigns struct {
		epoch uint64
		count int
	}
}

// runOwnership makes this member the owner of the placement group, and thus the sequencer, whenever
// its replica is the raft leader. It proposes an ownership claim and waits for any lease of the
// previous owner to expire. It then proposes the Serving entry, which starts the sequencer.
//
// Each step rereads the applied state and the raft leader, instead of relying on earlier steps. So
// the loop needs no special handling for these cases:
//   - The outcome of this member's claim is unknown.
//   - A former leader's claim is applied late.
//   - Another member's claim is applied first.
func (c *claimant) runOwnership() {
	p := newRetryTimer(sequencer.Soon, sequencer.Later)
	defer p.stop()
	var again <-chan time.Time
	last := ""
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.checkOwnership:
		case <-again:
		}
		switch wait, err := c.step(); {
		case err != nil:
			if text := err.Error(); text != last {
				c.log.Info("placement: the ownership is not taken yet", zap.Error(err))
				last = text
			}
			again = p.after()
		default:
			last = ""
			p.reset()
			again = p.in(wait)
		}
	}
}

// step takes the next action toward serving as the sequencer, such as proposing an ownership claim
// or the Serving entry. It returns the delay before the next step, or zero if the caller should
// wait for a state change.
func (c *claimant) step() (time.Duration, error) {
	v := c.View()
	own := v.Ownership
	if c.owns(own) {
		remaining, ph := c.seq.WaitOut(own.Epoch)
		switch {
		case ph == sequencer.Claimed && remaining > 0:
			return remaining, nil
		case ph == sequencer.Claimed:
			return 0, c.serve(v)
		case ph == sequencer.Serving:
			c.logServing(v) // the Serving entry may have been applied after c.serve stopped waiting for it
			return 0, nil
		case ph != sequencer.Closed:
			return 0, nil
		}
		// The cluster state still names this process as the owner, but its sequencer has stopped
		// serving. That happens, for example, if it proposed to give up the role and the proposal
		// was never committed. The process can serve again only by claiming a new epoch.
	}
	if c.leaving.stage() != sequencer.Staying || c.hold.Load() {
		return 0, nil
	}
	leader, _ := c.cfg.Raft.Leader()
	switch {
	case leader == c.cfg.Replica:
		return 0, c.claim(v)
	case own.Released && own.Epoch != 0 && c.takeOver.Load() == own.Epoch:
		// The previous sequencer has given up its role and asked this member to take over, so start
		// an election. This replaces Raft's leadership transfer, which Raft ignores if the target
		// has unapplied entries. By now, this member has applied the previous sequencer's Release
		// entry.
		if err := c.cfg.Raft.Campaign(); err != nil {
			return 0, fmt.Errorf("campaign: %w", err)
		}
		return c.campaigned(own.Epoch), nil
	}
	return 0, nil
}

const (
	// firstCampaign is how long a member that takes over the sequencer role waits for the outcome
	// of its first raft election. The wait is short, because Raft does not start the election until
	// it knows that all committed entries are applied. Later attempts wait longer, because a new
	// election would discard votes that are still in flight.
	firstCampaign = 3 * time.Millisecond
	maxCampaigns  = 7
)

// campaigned records that this member started a raft election to take over from the sequencer that
// released epoch. It returns how long to wait for the outcome, or zero after more than maxCampaigns
// attempts.
func (c *claimant) campaigned(epoch uint64) time.Duration {
	if c.campaigns.epoch != epoch {
		c.campaigns.epoch, c.campaigns.count = epoch, 0
	}
	c.campaigns.count++
	if c.campaigns.count > maxCampaigns {
		c.takeOver.Store(0)
		return 0
	}
	return firstCampaign << (c.campaigns.count - 1)
}

// claim proposes an ownership claim. In a new cluster, it first proposes the bootstrap entry.
func (c *claimant) claim(v *clusterstate.View) error {
	if !v.Initialized() {
		if c.cfg.Init == nil {
			return fmt.Errorf("this member leads a group without a first entry and has none to propose")
		}
		first := proto.CloneOf(c.cfg.Init)
		if first.Incarnation == 0 { // members that were converted from etcd have agreed on an ID
			first.Incarnation = newIncarnation(version.Level(first.Level))
		}
		if out := c.proposeInTerm(clusterstate.Command(first)); !out.ok() {
			return c.failed("first entry", out)
		}
	}
	out := c.proposeInTerm(clusterstate.Command(&kvdpb.Claim{
		PreviousEpoch: v.Ownership.Epoch,
		Member:        c.cfg.Member,
		Replica:       c.cfg.Replica,
		Incarnation:   c.cfg.Incarnation,

		ReadLeaseMillis: ownership.LeaseMillis(c.cfg.Election),
	}))
	if !out.ok() {
		return c.failed("claim", out)
	}
	c.stats.Claims.Add(1)
	return nil
}

// serve commits the Serving entry, which lets this member start working as the sequencer. The entry
// reserves no revisions. The sequencer reserves them only when a caller first requests a revision.
func (c *claimant) serve(v *clusterstate.View) error {
	out := c.proposeInTerm(clusterstate.Command(&kvdpb.PlacementServing{Epoch: v.Ownership.Epoch, WindowEnd: v.WindowEnd}))
	if !out.ok() {
		return c.failed("serving", out)
	}
	c.logServing(v)
	return nil
}

// logServing logs a message when the sequencer starts serving, once per epoch.
func (c *claimant) logServing(v *clusterstate.View) {
	if c.told == v.Ownership.Epoch {
		return
	}
	c.told = v.Ownership.Epoch
	c.log.Info("placement: this member is the sequencer",
		zap.Uint64("epoch", v.Ownership.Epoch), zap.Int64("next_revision", v.WindowEnd), zap.Bool("failover", v.Ownership.MustWait))
}

// proposeInTerm proposes a command as the raft leader and waits for the outcome. It stops waiting
// when the current term ends.
func (c *claimant) proposeInTerm(cmd *kvdpb.PlacementCommand) Proposed {
	ctx, cancel := context.WithTimeout(c.ctx, 2*c.cfg.Election)
	defer cancel()
	// Use the saved term, because leader events may lag. Raft would forward a former leader's
	// proposal, and votes rely on every new sequencer having won an election.
	term := c.position().Term
	c.pending.Store(&termProposal{term, cancel})
	defer c.pending.Store(nil)
	// Check the term again. If it ended just before c.pending was set, leaderChanged found no
	// proposal to cancel.
	if !c.leadsIn(term) {
		return Proposed{Fate: NotAppended, Err: errors.New("the term has ended")}
	}
	return c.proposeIn(ctx, cmd)
}
