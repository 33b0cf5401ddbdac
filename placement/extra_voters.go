package placement

import (
	"cmp"
	"context"
	"slices"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// When voters of the placement group have been down for repair-after-seconds, repair promotes other
// members' replicas until the group survives as many failures as it did before.
//
// The voters that are down keep their votes. Raft can neither demote a voter nor take a removed
// replica back, so a member that returned would otherwise have to join again. Two extra voters
// therefore make up for one that is down, until the operator removes that member.
//
// Extra voters exist only in Raft's membership, which every release follows. kvdpb.Member.Votes
// remains the cluster state's own choice, so code that counts a quorum must not rely on it alone.
//
// Invariant: an extra voter has caught up when it is promoted. A promotion adds one running voter
// and raises the quorum by at most one, so it never lowers the number of failures that the group
// survives at that time.

// maxRepairedVoters is the number of voters beyond which repair adds none. It allows five voters to
// be down, and bounds the cost of a commit.
const maxRepairedVoters = 11

// voters returns the members that vote in the placement group, or will once they have caught up.
func (l *local) voters(v *clusterstate.View) []*kvdpb.Member {
	inRaft := l.raftVoters()
	return slices.DeleteFunc(slices.Clone(v.Members), func(m *kvdpb.Member) bool { return !m.Votes && inRaft[m.Replica] == 0 })
}

// raftVoters returns the result of Config.Voters, or nil if the voters are unknown.
func (l *local) raftVoters() map[uint64]uint64 {
	if l.cfg.Voters == nil {
		return nil
	}
	voters, err := l.cfg.Voters()
	if err != nil {
		return nil
	}
	return voters
}

// nextExtraVoter returns the step that promotes the next extra voter, or nil. It starts only if all
// the members that are needed have caught up, because a part of them may be of no use.
func (k *groupKeeper) nextExtraVoter(ctx context.Context, v *clusterstate.View, g multiraft.Membership) *groupStep {
	skipped := map[uint64]bool{}
	for ctx.Err() == nil {
		add := k.votersToAdd(v, g.Voters, func(id uint64) bool { return k.alive(id) && !skipped[id] })
		if len(add) == 0 {
			break
		}
		i := slices.IndexFunc(add, func(m *kvdpb.Member) bool { return g.NonVoting[m.Replica] == 0 || !k.ready(ctx, m) })
		if i < 0 {
			return &groupStep{groupAddExtraVoter, add[0]}
		}
		skipped[add[i].Id] = true
	}
	return nil
}

// votersToAdd applies chooseExtraVoters to what this member knows. It contacts no other member.
func (k *groupKeeper) votersToAdd(v *clusterstate.View, inRaft map[uint64]uint64, usable func(member uint64) bool) []*kvdpb.Member {
	if len(inRaft) == 0 || k.cfg.Voters == nil || !clusterstate.OrDefault(v.Settings.Repair, true) {
		return nil
	}
	snap := k.snapshot(v)
	return chooseExtraVoters(v.Members, inRaft, snap.Gone, func(id uint64) bool { return usable(id) && !snap.Hung[id] })
}

// chooseExtraVoters returns the members that should become extra voters, in order. inRaft holds the
// current voters by replica ID. gone reports whether a member has been down for too long, and
// usable whether it may be promoted now.
//
// It returns the shortest list that gives the best result. A group that survives the loss of any
// one zone comes first, because a vote cannot be taken back when the other voters return.
func chooseExtraVoters(members []*kvdpb.Member, inRaft map[uint64]uint64, gone, usable func(member uint64) bool) []*kvdpb.Member {
	group, chosenByState, changed := voterTally{inZone: map[string]int{}}, 0, false
	var candidates []*kvdpb.Member
	for _, m := range members {
		if m.Votes {
			chosenByState++
		}
		switch votes := inRaft[m.Replica] != 0; {
		case votes || m.Votes && !gone(m.Id):
			group.add(m, !gone(m.Id))
			changed = changed || gone(m.Id) || !m.Votes
		case m.Votes:
			changed = true
		case !m.Learner && m.Name != "" && usable(m.Id):
			candidates = append(candidates, m)
		}
	}
	if !changed {
		return nil
	}
	goal := replication.Tolerates(min(chosenByState, clusterstate.MaxVoters))
	var order []*kvdpb.Member
	best, bestSpread, bestSpare := 0, group.survivesZone(), min(group.spare(), goal)
	for len(candidates) > 0 && group.all < maxRepairedVoters {
		// The cluster state prefers the same members when it replaces a removed voter.
		next := slices.MinFunc(candidates, func(a, b *kvdpb.Member) int {
			return cmp.Or(cmp.Compare(group.inZone[a.Zone], group.inZone[b.Zone]), cmp.Compare(a.Replica, b.Replica))
		})
		candidates = slices.DeleteFunc(candidates, func(m *kvdpb.Member) bool { return m == next })
		order = append(order, next)
		group.add(next, true)
		spread, spare := group.survivesZone(), min(group.spare(), goal)
		if spread && !bestSpread || spread == bestSpread && spare > bestSpare {
			best, bestSpread, bestSpare = len(order), spread, spare
		}
	}
	return order[:best]
}

// voterTally counts the voters of the placement group.
type voterTally struct {
	all, running int
	// inZone omits the members without a zone, each of which counts as its own zone.
	inZone      map[string]int
	largestZone int
}

func (t *voterTally) add(m *kvdpb.Member, running bool) {
	t.all++
	if running {
		t.running++
	}
	if m.Zone != "" {
		t.inZone[m.Zone]++
	}
	t.largestZone = max(t.largestZone, t.inZone[m.Zone], 1)
}

// spare returns how many more voters can fail without the loss of quorum.
func (t *voterTally) spare() int { return t.running - replication.Quorum(t.all) }

// survivesZone reports whether the group keeps its quorum if one zone is down and all other voters
// are running.
func (t *voterTally) survivesZone() bool { return t.largestZone <= replication.Tolerates(t.all) }

func extraVoterEvent(name string) *kvdpb.ClusterEvent {
	return eventlog.Finished("let "+name+" vote in the placement group", "other voters have been down for too long", nil)
}
