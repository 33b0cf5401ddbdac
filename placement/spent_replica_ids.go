package placement

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// Raft never accepts the ID of a removed replica again, so a new member that is given such a
// "spent" ID cannot join. Below compatibility level 1, the cluster state does assign spent IDs: it
// reuses a removed member's replica ID if that ID was the highest. This cannot be fixed in the
// state machine, whose behavior at that level must never change.
//
// The workaround runs before a member is added. It uses up each spent ID by adding a placeholder, a
// learner without a process, and removing it immediately.

// placeholderURL is the prefix of the peer URL of a placeholder, a dummy member that uses up a
// replica ID. Members never dial this URL scheme.
const placeholderURL = "spent://replica:"

// placeholder returns a dummy member whose only purpose is to use up the next replica ID.
func placeholder(v *clusterstate.View) *kvdpb.Member {
	urls := []string{fmt.Sprint(placeholderURL, v.ReplicaID)}
	// If a removal finishes first, the placeholder gets a lower replica ID, and another one with
	// the same URL is needed. The number of removals gives that one a different member ID.
	removals := len(v.RemovedMembers()) + len(v.Departing)
	return &kvdpb.Member{Id: clusterstate.MemberID(urls, fmt.Sprint(removals)), PeerUrls: urls, Learner: true}
}

func isPlaceholder(m *kvdpb.Member) bool {
	return len(m.PeerUrls) == 1 && strings.HasPrefix(m.PeerUrls[0], placeholderURL)
}

// spentStep returns the next command that is needed to skip replica IDs that raft would reject,
// because they belonged to removed replicas. The command adds or removes a dummy member that uses
// up one ID. spentStep returns nil if no ID needs to be skipped.
func spentStep(v *clusterstate.View, g multiraft.Membership) *kvdpb.PlacementCommand {
	if i := slices.IndexFunc(v.Members, isPlaceholder); i >= 0 {
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveMember{RemoveMember: &kvdpb.RemoveMember{Id: v.Members[i].Id}}}
	}
	if !mayAssignSpentID(v, g) {
		return nil
	}
	return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddMember{AddMember: &kvdpb.AddMember{
		Member: placeholder(v), MaxLearners: uint64(len(v.Members)) + 1}}}
}

// mayAssignSpentID reports whether a new member could get the replica ID of a removed replica,
// either now or once the removals in progress have finished.
func mayAssignSpentID(v *clusterstate.View, g multiraft.Membership) bool {
	for spent := range g.Removed {
		if spent >= v.ReplicaID {
			return true
		}
	}
	// The next ID drops when the member with the highest ID is forgotten. Adding a placeholder
	// prevents that, because every addition stores the next ID.
	return v.Level() < version.Level1 && slices.ContainsFunc(v.Departing, func(m *kvdpb.Member) bool {
		return m.Replica+1 == v.ReplicaID && !isPlaceholder(m)
	})
}

// skipSpentIDs skips the replica IDs of removed replicas, so that the next member gets an ID that
// raft accepts. Several members may run it concurrently, because each step is derived from the
// current state.
func (u *updater) skipSpentIDs(ctx context.Context) error {
	for {
		g, err := u.cfg.Raft.Group(ctx)
		if err != nil {
			return fmt.Errorf("read the placement group's membership: %w", err)
		}
		// Raft.Group is a linearizable read. So the cluster state in u.View() is at least as recent
		// as the raft membership g.
		step := spentStep(u.View(), g)
		if step == nil {
			return nil
		}
		var rejected *RejectedError
		if _, _, err := u.update(ctx, step); errors.As(err, &rejected) && !alreadyDone(rejected) || err != nil && rejected == nil {
			return fmt.Errorf("pass replica ids that were used: %w", err)
		}
	}
}

// undoAddIfSpent removes a new member that could never join, and then returns the error after which
// clients retry an addition. That happens only if skipSpentIDs has missed a concurrent removal.
func (u *updater) undoAddIfSpent(ctx context.Context, id uint64) error {
	g, err := u.cfg.Raft.Group(ctx)
	if err != nil {
		return fmt.Errorf("read the placement group's membership: %w", err)
	}
	if _, spent := g.Removed[u.View().Member(id).GetReplica()]; !spent {
		return nil
	}
	if _, err := u.remove(ctx, id, true); err != nil {
		return err
	}
	return rpctypes.ErrGRPCUnhealthy
}

// alreadyDone reports whether adding or removing a placeholder member was rejected because another
// member has already made the same change.
func alreadyDone(e *RejectedError) bool {
	switch e.Rejection {
	case kvdpb.PlacementResult_NOT_FOUND, kvdpb.PlacementResult_MEMBER_EXISTS, kvdpb.PlacementResult_PEER_URL_EXISTS:
		return true
	}
	return false
}
