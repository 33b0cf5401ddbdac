package placement

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// OnLeader reports that the group's leader may have changed. It does not block.
func (n *Node) OnLeader() {
	n.leader.checkLeader()
	n.claimant.leaderChanged()
}

// leaderChanged cancels the wait for a proposal whose raft term has ended.
func (c *claimant) leaderChanged() {
	if st := c.pending.Load(); st != nil {
		if leader, term := c.cfg.Raft.Leader(); leader != c.cfg.Replica || term != st.term {
			st.cancel()
		}
	}
	c.checkOwnership.signal()
}

// termProposal is a proposal made as the leader of a term. Once the term is over, its outcome may
// stay unknown for long, so the wait is canceled.
type termProposal struct {
	term   uint64
	cancel context.CancelFunc
}

// claimant makes this member the sequencer when it is the raft leader, and releases the role
// gracefully.
type claimant struct {
	*local
	seq     *sequencer.Sequencer
	leaving *leaving
	// checkOwnership wakes runOwnership. checkYield wakes runYield, which checks whether a majority
	// is stopping.
	checkOwnership, checkYield wake
	// hold suspends claims while leadership is being handed to another member.
	hold atomic.Bool
	// takeOver is the released epoch that this member was asked to succeed.
	takeOver atomic.Uint64
	// pending is the proposal that proposeInTerm is waiting for, if any.
	pending atomic.Pointer[termProposal]
	// told is the last epoch for which logServing has logged a message.
	told uint64
	// campaigns counts the elections that this member has started to take over a released epoch.
	campaigns struct {
		epoch uint64
		count int
	}
}

// runOwnership makes this member the owner of the group whenever its replica is the leader, and
// advances the ownership from its claim to Serving.
//
// Each step rereads the applied state and Raft's leader, so it does not depend on earlier steps.
// That covers a claim with an unknown outcome, a former leader's late claim, and a claim that lost
// to another.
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

// step takes the next step of the ownership. It returns the delay before the next one, or zero to
// wait for a change.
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
			c.logServing(v) // its entry may have applied after serve stopped waiting
			if own.ReadLeaseMillis >= c.leaseMillis(v) || !c.mayClaim() {
				return 0, nil
			}
			// The claim predates the level that allows a longer lease. The next claim follows
			// directly, so it needs no wait and skips no revision.
			c.seq.Close()
		case ph != sequencer.Closed:
			return 0, nil
		}
		// The epoch is closed, for example because of a release that was never committed. This
		// process may serve again only in a new epoch.
	}
	if c.leaving.stage() != sequencer.Staying || c.hold.Load() {
		return 0, nil
	}
	leader, _ := c.cfg.Raft.Leader()
	switch {
	case leader == c.cfg.Replica:
		return 0, c.claim(v)
	case own.Released && own.Epoch != 0 && c.takeOver.Load() == own.Epoch:
		// The previous owner has asked this member to lead, and its release is now applied here.
		// Raft would have ignored a leadership transfer before that.
		if err := c.cfg.Raft.Campaign(); err != nil {
			return 0, fmt.Errorf("campaign: %w", err)
		}
		return c.campaigned(own.Epoch), nil
	}
	return 0, nil
}

// mayClaim reports whether this member leads the group and is not about to give that up.
func (c *claimant) mayClaim() bool {
	leader, _ := c.cfg.Raft.Leader()
	return leader == c.cfg.Replica && c.leaving.stage() == sequencer.Staying && !c.hold.Load()
}

// leaseMillis is the lease duration that this member declares in its claims.
func (c *claimant) leaseMillis(v *clusterstate.View) uint32 {
	return ownership.LeaseMillis(c.cfg.Election, v.Level())
}

const (
	// firstCampaign is the timeout of the first campaign, which Raft ignores until it knows that
	// all committed entries are applied. Later campaigns get longer timeouts, because a campaign
	// that is repeated before the votes arrive is canceled.
	firstCampaign = 3 * time.Millisecond
	maxCampaigns  = 7
)

// campaigned counts a campaign to take over a released epoch. It returns how long to wait for the
// outcome, or zero after more than maxCampaigns attempts.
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
		if out := c.proposeInTerm(clusterstate.Command(c.cfg.Init)); !out.ok() {
			return c.failed("first entry", out)
		}
	}
	out := c.proposeInTerm(clusterstate.Command(&kvdpb.Claim{
		PreviousEpoch: v.Ownership.Epoch,
		Member:        c.cfg.Member,
		Replica:       c.cfg.Replica,
		Incarnation:   c.cfg.Incarnation,

		ReadLeaseMillis: c.leaseMillis(v),
	}))
	if !out.ok() {
		return c.failed("claim", out)
	}
	c.stats.Claims.Add(1)
	return nil
}

// serve commits the Serving entry. The revision window stays empty until a revision is requested.
func (c *claimant) serve(v *clusterstate.View) error {
	begin := c.cfg.Clock()
	out := c.proposeInTerm(clusterstate.Command(&kvdpb.PlacementServing{Epoch: v.Ownership.Epoch, WindowEnd: v.WindowEnd}))
	if !out.ok() {
		return c.failed("serving", out)
	}
	c.seq.Proposed(v.Ownership.Epoch, begin)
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
		zap.Uint64("epoch", v.Ownership.Epoch), zap.Int64("next_revision", v.WindowEnd), zap.Bool("waited", v.Ownership.MustWait))
}

// proposeInTerm proposes a command as the raft leader and waits for the outcome. It stops waiting
// when the current term ends.
func (c *claimant) proposeInTerm(cmd *kvdpb.PlacementCommand) Proposed {
	ctx, cancel := context.WithTimeout(c.ctx, 2*c.cfg.Election)
	defer cancel()
	_, term := c.cfg.Raft.Leader()
	c.pending.Store(&termProposal{term, cancel})
	defer c.pending.Store(nil)
	// The term may have ended before pending was set, in which case leaderChanged missed it.
	if leader, now := c.cfg.Raft.Leader(); leader != c.cfg.Replica || now != term {
		return Proposed{Fate: NotAppended, Err: errors.New("the term has ended")}
	}
	return c.proposeIn(ctx, cmd)
}
