package placement

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
