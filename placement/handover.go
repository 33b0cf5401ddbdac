package placement

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/ownership"
)

// takeOverTimeout limits the wait for the target of a handover. Members reject requests once they
// have missed a sequencer at three checks, which are one election timeout apart.
const takeOverTimeout = 1500 * time.Millisecond

// HandOver gives up the sequencer role and transfers raft leadership to another member. That member
// can then become the sequencer without waiting for this member's lease to expire.
func (n *Node) HandOver(ctx context.Context, to uint64) error { return n.claimant.handOver(ctx, to) }

// MoveSequencer hands the sequencer over to another member and returns once that member serves. It
// fails with etcd's errors: ErrGRPCNotLeader if this member is not the sequencer, and
// ErrGRPCBadLeaderTransferee if the target does not exist, is a learner, or does not vote in the
// placement group.
func (n *Node) MoveSequencer(ctx context.Context, to uint64) error {
	if !n.owns(n.View().Ownership) {
		return rpctypes.ErrGRPCNotLeader
	}
	if !slices.ContainsFunc(n.voters(n.View()), func(m *kvdpb.Member) bool { return m.Id == to }) {
		return rpctypes.ErrGRPCBadLeaderTransferee
	}
	if err := n.HandOver(ctx, to); err != nil {
		return err
	}
	var own ownership.State
	if err := n.await(ctx, func(v *clusterstate.View) bool { own = v.Ownership; return own.Serving && !own.Released }); err != nil {
		return fmt.Errorf("placement: wait for member %016x to serve: %w", to, err)
	}
	if own.Member != to {
		return fmt.Errorf("placement: member %016x took the sequencer, not %016x", own.Member, to)
	}
	return nil
}

// FitToLead reports whether another member has caught up and is healthy enough to become the
// sequencer. A member with a slow disk does not qualify, because it would hand the role back.
func (n *Node) FitToLead(ctx context.Context, member uint64) bool {
	return n.Ready(ctx, member) && n.cfg.Accepts(ctx, member)
}

// awaitReleased waits until the sequencer has given up its role by committing a Release entry, or
// until no sequencer is serving. A member calls it before it stops, if the cluster would lose
// quorum without that member. The member must keep running until then, because committing the entry
// needs a quorum.
func (c *claimant) awaitReleased(ctx context.Context) error {
	short, cancel := context.WithTimeout(ctx, 2*c.cfg.Election)
	defer cancel()
	err := c.await(short, func(v *clusterstate.View) bool { return v.Ownership.Released || !v.Ownership.Serving })
	if err != nil {
		return fmt.Errorf("wait for the sequencer to release: %w", err)
	}
	return nil
}

// yield gives up the sequencer role when a majority of the members is shutting down, so that the
// next sequencer does not skip the revisions that are reserved but unused. If Raft still has a
// quorum later, this member claims the role again.
func (c *claimant) yield() {
	if c.leaving.stage() != sequencer.Staying || c.leaving.majorityStays() || !c.Serving() || c.hold.Swap(true) {
		return
	}
	c.log.Info("placement: a majority of members is shutting down")
	ctx, cancel := context.WithTimeout(c.ctx, 2*c.cfg.Election)
	defer cancel()
	if err := c.release(ctx); err != nil {
		c.log.Info("placement: could not release the sequencer before a majority of members stopped", zap.Error(err))
	}
	<-ctx.Done()
	c.hold.Store(false)
	c.checkOwnership.signal()
}

func (c *claimant) runYield() {
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-c.checkYield:
			c.yield()
		}
	}
}

// release stops this process from serving as the sequencer, and commits a Release entry that
// records the exact next revision for the successor.
func (c *claimant) release(ctx context.Context) error {
	// Allow at least one election timeout for the release, even if the shutdown deadline is near or
	// has passed.
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < c.cfg.Election {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), c.cfg.Election)
		defer cancel()
	}
	return c.retry(ctx, func(ctx context.Context) (bool, error) {
		own := c.View().Ownership
		if !c.owns(own) {
			return true, nil
		}
		rel, ok := c.seq.Close()
		if !ok {
			// This process claimed the sequencer role but never started serving, so it commits no
			// Release entry. Without that entry, the next sequencer takes over as after a
			// failure.
			return true, nil
		}
		out := c.proposeIn(ctx, clusterstate.Command(rel))
		if out.ok() {
			c.log.Info("placement: released the sequencer", zap.Uint64("epoch", rel.Epoch), zap.Int64("next_revision", rel.NextRevision))
			return true, nil
		}
		return false, c.failed("release", out)
	})
}

// transferToSuccessor transfers raft leadership to a member that is not shutting down, so that the
// remaining members do not have to wait for an election.
func (c *claimant) transferToSuccessor(ctx context.Context) {
	v := c.View()
	stays := func(id uint64) bool { return id != c.cfg.Member && !c.leaving.leaves(id) }
	running := func(id uint64) bool { return stays(id) && c.alive(id) }
	all := successors(c.voters(v), running)
	if len(all) == 0 {
		all = successors(v.Members, stays)
	}
	for _, m := range all {
		short, cancel := context.WithTimeout(ctx, c.cfg.Election)
		err := c.transferLeadership(short, m)
		cancel()
		if err == nil {
			return
		}
		c.log.Info("placement: leadership was not taken over", zap.Uint64("member", m.Id), zap.Error(err))
	}
}

// successors returns the members that could take over raft leadership. The newest member comes
// last, because a member that has just joined may not be ready. Non-voting members are omitted if
// there are voters.
func successors(members []*kvdpb.Member, stays func(uint64) bool) []*kvdpb.Member {
	all := slices.DeleteFunc(slices.Clone(members), func(m *kvdpb.Member) bool { return m.Learner || !stays(m.Id) })
	if slices.ContainsFunc(all, (*kvdpb.Member).GetVotes) {
		all = slices.DeleteFunc(all, func(m *kvdpb.Member) bool { return !m.Votes })
	}
	slices.SortStableFunc(all, func(a, b *kvdpb.Member) int { return cmp.Compare(a.Replica, b.Replica) })
	return all
}

// transferLeadership transfers the placement group's raft leadership to another member, after this
// member has given up the sequencer role. It returns once the local replica is no longer the
// leader.
func (c *claimant) transferLeadership(ctx context.Context, to *kvdpb.Member) error {
	epoch := c.View().Ownership.Epoch
	return c.retry(ctx, func(context.Context) (bool, error) {
		// On a slow disk, the successor's announcement arrives before the local replica steps down.
		successor, known := c.sequencer()
		if leader, _ := c.cfg.Raft.Leader(); leader != c.cfg.Replica || known > epoch && successor != c.cfg.Member {
			return true, nil
		}
		// Do not start with Raft's leadership transfer. Raft ignores a transfer if the target has
		// not applied all committed entries, which is likely right after this member has given up
		// the sequencer role. Instead, ask the target to start an election once it has applied
		// those entries.
		if err := c.cfg.Send(to.Id, sequencer.AppendTake(nil, sequencer.Take{Epoch: epoch})); err != nil {
			return false, errors.Join(err, c.cfg.Raft.TransferLeader(to.Replica))
		}
		return false, nil
	})
}

func (c *claimant) handOver(ctx context.Context, to uint64) error {
	m := c.View().Member(to)
	if m == nil || to == c.cfg.Member {
		return fmt.Errorf("placement: hand over to member %016x: no such other member", to)
	}
	if c.hold.Swap(true) {
		return errors.New("placement: hand over: another handover is in progress")
	}
	defer func() {
		c.hold.Store(false)
		c.checkOwnership.signal()
	}()
	if err := c.release(ctx); err != nil {
		return fmt.Errorf("placement: hand over: %w", err)
	}
	// There is no sequencer now. If the target does not take over, for example because its disk
	// hangs, claim the role again before clients' requests fail.
	wait, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(takeOverTimeout, c.cfg.Election))
	defer cancel()
	// A member other than the target may win the election. That member then becomes the sequencer.
	switch err := c.transferLeadership(wait, m); {
	case err == nil:
		return nil
	case ctx.Err() == nil && wait.Err() != nil:
		// Clients would repeat a call that timed out, and pause the cluster each time.
		return status.Errorf(codes.FailedPrecondition, "kvd: member %016x did not take over as the leader in time; check it with kvctl status", to)
	default:
		return fmt.Errorf("placement: hand over: %w", err)
	}
}
