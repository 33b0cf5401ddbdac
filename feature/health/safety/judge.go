package safety

import (
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
)

// State describes whether a voting replica can contribute to a quorum: it is Absent, Behind or
// Current.
type State uint8

const (
	// Absent means that the member is down or unresponsive, or that the replica is corrupt or being
	// rebuilt.
	Absent State = iota
	// Behind means that the replica is running and replicating, but lacks some committed entries.
	Behind
	// Current means that the replica has all entries that were committed a moment ago.
	Current
)

// Voter is a replica that votes in its group.
type Voter struct {
	Member uint64
	State  State
	// Moving is set while the replica is being added or removed, so it may or may not have a vote.
	Moving bool
	// relayed is set if the voter is up to date, but counts as Behind because it has no direct link
	// to another voter. If that is its only broken link, cutFrom is the other voter's member.
	relayed bool
	cutFrom uint64
}

// stateWithout returns the voter's standing once the given members are gone. A broken link to
// one of them no longer matters then.
func (v Voter) stateWithout(gone Members) State {
	if v.relayed && gone[v.cutFrom] {
		return Current
	}
	return v.State
}

// Group is a raft group: a shard, or the placement group.
type Group struct {
	ID uint64
	// Tenant is the name of the tenant that the group belongs to, or empty for this cluster's own
	// groups. A tenant's voters are identified by their hosts' IDs.
	Tenant string
	Voters []Voter
	// Wanted is the number of voters of a healthy group.
	Wanted int
}

// toleratesFailure reports whether the group, at its intended size, can tolerate the failure of a
// voter.
func (g *Group) toleratesFailure() bool { return g.Wanted > 2 }

// holds reports whether the group keeps a quorum without the given members. A voter counts toward
// the quorum only if it is at least as up to date as the given State. A replica that is being
// added or removed may or may not have a vote, so holds returns true only if there is a quorum in
// both cases.
func (g *Group) holds(least State, without Members) bool {
	voters, count, moving := 0, 0, 0
	for _, v := range g.Voters {
		ok := v.stateWithout(without) >= least && !without[v.Member]
		if v.Moving && ok {
			// This healthy replica is being added or removed, so it may or may not have a vote.
			// Assume that it has none. That is the worst case, because an additional healthy voter
			// can only help to reach quorum.
			moving++
			continue
		}
		voters++
		if ok {
			count++
		}
	}
	return replication.IsQuorum(count, voters) || voters == 0 && moving > 0
}

// voter returns a member's voter, or nil.
func (g *Group) voter(member uint64) *Voter {
	for i := range g.Voters {
		if g.Voters[i].Member == member {
			return &g.Voters[i]
		}
	}
	return nil
}

func (g *Group) on(members Members) bool {
	return slices.ContainsFunc(g.Voters, func(v Voter) bool { return members[v.Member] })
}

// Members is a set of members, by their ids.
type Members map[uint64]bool

// Of returns the set of the given member IDs.
func Of(ids ...uint64) Members {
	m := Members{}
	for _, id := range ids {
		m[id] = true
	}
	return m
}

// Cost describes the impact of losing some members. Every group in Lost is also in Stalled.
type Cost struct {
	// Stalled are the groups that could not accept writes while the members are down.
	Stalled []*Group
	// Lost are the groups that would lose quorum permanently if the members never came back.
	Lost []*Group
}

// Judge returns the cost of losing some members at the same time. Groups without a voter on them
// are not counted, even if they have other problems.
func Judge(groups []Group, gone Members) (c Cost) {
	for i := range groups {
		g := &groups[i]
		if !g.on(gone) {
			continue
		}
		if !g.holds(Current, gone) {
			c.Stalled = append(c.Stalled, g)
		}
		if !g.holds(Behind, gone) {
			c.Lost = append(c.Lost, g)
		}
	}
	return c
}

// JudgeRemoval returns the Raft groups that need the given member for quorum, and so prevent its
// removal. The parameter leaving holds the members that were removed earlier and are still leaving.
// They may be stopped at any time, so they count as gone.
//
// In a cluster of one or two members, every voter is needed for quorum, so the usual rule would
// forbid every removal. In such a cluster, a member may be removed if it is running and has all
// data. The group must also have a quorum without the members that are already leaving.
func JudgeRemoval(groups []Group, member uint64, leaving Members) (needed []*Group) {
	for i := range groups {
		if groups[i].needs(member, leaving) {
			needed = append(needed, &groups[i])
		}
	}
	return needed
}

// needs reports whether the group needs member's replica for quorum, so that the member must not be
// removed now.
func (g *Group) needs(member uint64, leaving Members) bool {
	v := g.voter(member)
	if v == nil {
		return false
	}
	gone := Of(member)
	for id := range leaving {
		gone[id] = true
	}
	if g.holds(Behind, gone) {
		return false
	}
	return g.toleratesFailure() || v.State != Current || !g.holds(Current, leaving)
}

// Fragile returns the groups that should tolerate a failure but currently do not.
func Fragile(groups []Group) (fragile []*Group) {
	for i := range groups {
		g := &groups[i]
		if !g.toleratesFailure() {
			continue
		}
		for _, v := range g.Voters {
			if !g.holds(Current, Of(v.Member)) {
				fragile = append(fragile, g)
				break
			}
		}
	}
	return fragile
}
