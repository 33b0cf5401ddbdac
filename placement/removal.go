package placement

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/sequencer"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A member is removed only if no raft group needs it. The sequencer's member runs this check,
// because it proposes the removal command. It checks one removal at a time, against a state that
// includes all earlier removals. If the sequencer changes during the check, the command is
// rejected, because it carries the old sequencer's epoch.

// Refusal is the reason why a member cannot be removed.
type Refusal struct {
	Why string
	// Passing is set if the reason is temporary.
	Passing bool
}

const (
	// removalTimeout limits one attempt to remove a member. It allows time for the safety check,
	// which queries other members that may first have to catch up.
	removalTimeout = 10 * time.Second
	// removalRetry is the delay before retrying a member removal that was rejected for a temporary
	// reason. Retries stop when only removalSpare remains before the caller's deadline.
	removalRetry = 500 * time.Millisecond
	removalSpare = time.Second
)

// removes returns the ID of the member that cmd removes. ok is false if cmd is not a member
// removal, or if the removal needs no safety check.
func (u *updater) removes(cmd *kvdpb.PlacementCommand) (id uint64, ok bool) {
	c, ok := cmd.GetCommand().(*kvdpb.PlacementCommand_RemoveMember)
	if !ok {
		return 0, false
	}
	m := u.View().Member(c.RemoveMember.GetId())
	return m.GetId(), m != nil
}

// checkAndPropose calls propose. If cmd removes a member, it first checks that the removal is safe,
// and returns a rejection if it is not.
func (u *updater) checkAndPropose(ctx context.Context, cmd *kvdpb.PlacementCommand,
	propose func() (*kvdpb.PlacementResult, bool, error)) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	if c := cmd.GetCancelRemoval(); c != nil {
		return u.checkAndCancel(ctx, c.Id, propose)
	}
	id, ok := u.removes(cmd)
	if !ok {
		return propose()
	}
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	unlock, err := u.lockRemovals(ctx)
	if err != nil {
		return nil, false, err
	}
	defer unlock()
	refusal, err := u.cfg.Removal(ctx, id)
	if err != nil {
		return nil, false, fmt.Errorf("find out whether member %016x is needed: %w", id, err)
	}
	// Return the safety check's rejection only if the member is still in the cluster. An earlier
	// attempt may have removed the member during the check, and a rejection would then wrongly tell
	// the caller that nothing has changed. In that case, propose the command anyway, so that its
	// result reports that the member is gone.
	if _, present := u.removes(cmd); present && refusal != nil {
		kind := kvdpb.PlacementResult_INVALID
		if refusal.Passing {
			kind = kvdpb.PlacementResult_BUSY
		}
		return &kvdpb.PlacementResult{Rejection: kind, Reason: refusal.Why}, false, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, false, err // the caller has given up
	}
	return propose()
}

func (u *updater) lockRemovals(ctx context.Context) (unlock func(), err error) {
	select {
	case u.removing <- struct{}{}:
		return func() { <-u.removing }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-u.ctx.Done():
		return nil, sequencer.ErrClosed
	}
}

// removeOnce makes one attempt to remove a member through the owner of the group.
func (u *updater) removeOnce(ctx context.Context, id uint64, force bool) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	cmd := &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveMember{RemoveMember: &kvdpb.RemoveMember{Id: id}}}
	member, _ := u.sequencer()
	if member == 0 || member == u.cfg.Member {
		if force {
			return u.proposeUpdate(ctx, cmd)
		}
		return u.updateOnce(ctx, cmd)
	}
	conn, err := u.cfg.Conn(member)
	if err != nil {
		return nil, false, fmt.Errorf("connect to the owner on member %016x: %w", member, err)
	}
	asked, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	res, err = kvdpb.NewPlacementClient(conn).Remove(asked, &kvdpb.RemoveMemberRequest{MemberId: id, Force: force})
	switch {
	case err != nil:
		return nil, true, fmt.Errorf("ask the owner on member %016x: %w", member, err)
	case res.GetRejection() == kvdpb.PlacementResult_DEPOSED:
		return nil, false, fmt.Errorf("member %016x is not the owner: %s", member, res.GetReason())
	}
	return res, false, nil
}

// remove removes a member and returns the new member list. If the removal is rejected for a
// temporary reason, remove retries until shortly before the deadline of ctx.
func (u *updater) remove(ctx context.Context, id uint64, force bool) ([]*kvdpb.Member, error) {
	for repeated := false; ; {
		changed := u.Changed()
		res, ambiguous, err := u.tryUntil(ctx, func(ctx context.Context) (*kvdpb.PlacementResult, bool, error) {
			return u.removeOnce(ctx, id, force)
		})
		repeated = repeated || ambiguous
		members, err := u.changedMembers(ctx, kvdpb.PlacementResult_NOT_FOUND, res, repeated, err)
		deadline, limited := ctx.Deadline()
		if res.GetRejection() != kvdpb.PlacementResult_BUSY || (limited && time.Until(deadline) < removalSpare+removalRetry) {
			return members, err
		}
		select {
		case <-changed:
		case <-time.After(removalRetry):
		case <-u.ctx.Done():
			return nil, errors.Join(sequencer.ErrClosed, err)
		case <-ctx.Done():
			return nil, err
		}
	}
}

// Remove implements kvdpb.PlacementServer.
func (s *service) Remove(ctx context.Context, req *kvdpb.RemoveMemberRequest) (*kvdpb.PlacementResult, error) {
	cmd := &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveMember{RemoveMember: &kvdpb.RemoveMember{Id: req.MemberId}}}
	if req.Force {
		return updateResponse(s.n.updates.proposeUpdate(ctx, cmd))
	}
	return updateResponse(s.n.updates.updateHere(ctx, cmd))
}

// Raft never takes back a replica that it has removed. The cluster state does not record whether
// the placement group has dropped the replica of a departing member that is down (see nextListing).
// So the sequencer's member checks Raft's membership before it proposes a cancellation, and holds
// updater.removing both for that and while it removes a replica.

// CancelRemoval keeps a running member whose removal has not finished. It does nothing if the
// member is not being removed.
func (n *Node) CancelRemoval(ctx context.Context, id uint64) error {
	if err := n.Barrier(ctx); err != nil {
		return err
	}
	_, err := n.updates.changeMembers(ctx, kvdpb.PlacementResult_NONE, clusterstate.Command(&kvdpb.CancelRemoval{Id: id}))
	return err
}

// checkAndCancel calls propose if a member can stay in the cluster.
func (u *updater) checkAndCancel(ctx context.Context, id uint64,
	propose func() (*kvdpb.PlacementResult, bool, error)) (res *kvdpb.PlacementResult, ambiguous bool, err error) {
	unlock, err := u.lockRemovals(ctx)
	if err != nil {
		return nil, false, err
	}
	defer unlock()
	if v := u.View(); v.Departs(id) {
		g, err := u.cfg.Raft.Group(ctx)
		if err != nil {
			return nil, false, fmt.Errorf("read the group's membership: %w", err)
		}
		if _, removed := g.Removed[v.Peer(id).Replica]; removed {
			return clusterstate.TooLateToCancel(id), false, nil
		}
		if !u.alive(id) {
			advice := "Start it and try again"
			if v.Dispensable(id, u.alive) {
				advice = "Its removal finishes within seconds. Then delete its data directory, and add it again with --join"
			}
			return clusterstate.Reject(kvdpb.PlacementResult_INVALID,
				"cannot cancel the removal of member %x: the member is down. %s", id, advice), false, nil
		}
	}
	return propose()
}

// removeReplica removes a departing member's replica from the placement group, unless the removal
// was canceled meanwhile.
func (k *groupKeeper) removeReplica(ctx context.Context, m *kvdpb.Member, configChange uint64) error {
	unlock, err := k.updates.lockRemovals(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if err := k.Barrier(ctx); err != nil {
		return err
	}
	if !k.View().Departs(m.Id) {
		return errors.New("its removal was canceled")
	}
	return k.cfg.Raft.Remove(ctx, m.Replica, configChange)
}
