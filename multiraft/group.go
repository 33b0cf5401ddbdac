package multiraft

import (
	"maps"

	"github.com/lni/dragonboat/v4/raftpb"
)

// group computes a Raft group's membership by replaying the membership changes in its log. It
// follows Dragonboat's rules for ordered changes: a change applies only if it carries the ID of the
// current membership. kvd uses no witness replicas.
type group struct {
	changeID          uint64
	voters, nonVoting map[uint64]string
	removed           map[uint64]bool
}

// newGroup returns a group that starts from the membership m. Pass a snapshot's membership, or an
// empty membership to replay a log from its first entry.
func newGroup(m raftpb.Membership) *group {
	g := &group{changeID: m.ConfigChangeId, voters: map[uint64]string{}, nonVoting: map[uint64]string{},
		removed: map[uint64]bool{}}
	maps.Copy(g.voters, m.Addresses)
	maps.Copy(g.nonVoting, m.NonVotings)
	maps.Copy(g.removed, m.Removed)
	return g
}

// membership returns the group's membership in the form that a snapshot stores.
func (g *group) membership() raftpb.Membership {
	return raftpb.Membership{
		ConfigChangeId: g.changeID, Addresses: maps.Clone(g.voters), NonVotings: maps.Clone(g.nonVoting),
		Removed: maps.Clone(g.removed), Witnesses: map[uint64]string{},
	}
}

// apply applies the membership change of the log entry at index, unless Dragonboat would reject it.
func (g *group) apply(cc *raftpb.ConfigChange, index uint64) {
	id := cc.ReplicaID
	if !cc.Initialize && cc.ConfigChangeId != g.changeID {
		return
	}
	_, votes := g.voters[id]
	address, follows := g.nonVoting[id]
	switch {
	case cc.Type == raftpb.RemoveNode:
		if votes && len(g.voters) == 1 {
			return
		}
		delete(g.voters, id)
		delete(g.nonVoting, id)
		g.removed[id] = true
	case g.removed[id] || votes:
		return
	case cc.Type == raftpb.AddNode && follows:
		if address != cc.Address {
			return
		}
		delete(g.nonVoting, id)
		g.voters[id] = cc.Address
	case follows || g.has(cc.Address):
		return
	case cc.Type == raftpb.AddNode:
		g.voters[id] = cc.Address
	case cc.Type == raftpb.AddNonVoting:
		g.nonVoting[id] = cc.Address
	default:
		return
	}
	g.changeID = index
}

func (g *group) has(address string) bool {
	for _, list := range []map[uint64]string{g.voters, g.nonVoting} {
		for _, a := range list {
			if a == address {
				return true
			}
		}
	}
	return false
}
