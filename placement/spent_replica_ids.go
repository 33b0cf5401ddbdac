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

// Raft never takes a replica back that was removed, so a member that was given the id of such a one
// could not join. Below level 1 the state gives it all the same, if nobody ever had a higher id
// than a member that was forgotten. What an entry does cannot be changed there; but an id is given
// once, so before a member is added the spent ones are given to placeholders, learners that no
// process belongs to and that are removed at once.

// placeholderURL begins the peer URL of a placeholder. Nobody dials a URL of that scheme.
const placeholderURL = "spent://replica:"

// placeholder is the member that takes a spent replica id.
func placeholder(replica uint64) *kvdpb.Member {
	url := fmt.Sprint(placeholderURL, replica)
	return &kvdpb.Member{Id: clusterstate.MemberID([]string{url}, ""), PeerUrls: []string{url}, Learner: true}
}

func isPlaceholder(m *kvdpb.Member) bool {
	return len(m.PeerUrls) == 1 && strings.HasPrefix(m.PeerUrls[0], placeholderURL)
}

// spentStep is the next command on the way to a replica id that raft takes; nil if the next member
// gets one.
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

// passSpent sees to it that the next member gets a replica id that raft takes. Others may do the
// same at this moment, for the same ids: each step follows from what there is.
func (u *updater) passSpent(ctx context.Context) error {
	for {
		g, err := u.cfg.Raft.Group(ctx)
		if err != nil {
			return fmt.Errorf("read the placement group's membership: %w", err)
		}
		// The view is as new as the membership, which was read behind all that was committed.
		step := spentStep(u.View(), g)
		if step == nil {
			return nil
		}
		var rejected *RejectedError
		if _, _, err := u.update(ctx, step); errors.As(err, &rejected) && !othersDid(rejected) || err != nil && rejected == nil {
			return fmt.Errorf("pass replica ids that were used: %w", err)
		}
	}
}

// othersDid tells whether a step was refused because somebody else has taken it.
func othersDid(e *RejectedError) bool {
	switch e.Rejection {
	case kvdpb.PlacementResult_NOT_FOUND, kvdpb.PlacementResult_MEMBER_EXISTS, kvdpb.PlacementResult_PEER_URL_EXISTS:
		return true
	}
	return false
}
