package placement

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Raft never accepts the ID of a removed replica again, so a member that is given such an ID cannot
// join. Below level 1, the state reuses the ID of a forgotten member if that ID was the highest.
// Apply cannot be changed at that level. Instead, before a member is added, the spent IDs are used
// up by placeholders: learners without a process, which are removed immediately.

// placeholderURL is the prefix of a placeholder's peer URL. Members never dial that scheme.
const placeholderURL = "spent://replica:"

// placeholder returns a dummy member that uses up a spent replica ID.
func placeholder(replica uint64) *kvdpb.Member {
	url := fmt.Sprint(placeholderURL, replica)
	return &kvdpb.Member{Id: clusterstate.MemberID([]string{url}, ""), PeerUrls: []string{url}, Learner: true}
}

func isPlaceholder(m *kvdpb.Member) bool {
	return len(m.PeerUrls) == 1 && strings.HasPrefix(m.PeerUrls[0], placeholderURL)
}

// spentStep returns the next command that skips a spent replica ID, or nil if the next ID is
// usable.
func spentStep(v *clusterstate.View, g multiraft.Membership) *kvdpb.PlacementCommand {
	if i := slices.IndexFunc(v.Members, isPlaceholder); i >= 0 {
		return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_RemoveMember{RemoveMember: &kvdpb.RemoveMember{Id: v.Members[i].Id}}}
	}
	for spent := range maps.Keys(g.Removed) {
		if spent >= v.ReplicaID {
			return &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddMember{AddMember: &kvdpb.AddMember{
				Member: placeholder(v.ReplicaID), MaxLearners: uint64(len(v.Members)) + 1}}}
		}
	}
	return nil
}

// skipSpentIDs ensures that the next member gets a replica ID that raft accepts. Other members may
// do so concurrently, because each step follows from the current state.
func (u *updater) skipSpentIDs(ctx context.Context) error {
	for {
		g, err := u.cfg.Raft.Group(ctx)
		if err != nil {
			return fmt.Errorf("read the placement group's membership: %w", err)
		}
		// Group is a linearizable read, so the view is now at least as recent as the membership.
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

// alreadyDone reports whether a step was rejected because another member has already taken it.
func alreadyDone(e *RejectedError) bool {
	switch e.Rejection {
	case kvdpb.PlacementResult_NOT_FOUND, kvdpb.PlacementResult_MEMBER_EXISTS, kvdpb.PlacementResult_PEER_URL_EXISTS:
		return true
	}
	return false
}
