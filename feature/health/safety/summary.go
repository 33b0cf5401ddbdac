package safety

import (
	"context"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/placement"
)

// MemberCost describes the impact of losing one member, as counts of the affected Raft groups.
type MemberCost struct {
	// Stalled counts the groups that cannot accept writes while the member is down. Lost counts the
	// groups that lose quorum permanently if it never returns.
	Stalled, Lost uint32
	// Needed is set if the member must not be removed now.
	Needed bool
}

// Costs returns the cost of losing each member alone.
func (p *Picture) Costs() map[uint64]*MemberCost {
	costs, alone := map[uint64]*MemberCost{}, map[uint64]Members{}
	leaving := p.leaving()
	for _, id := range p.View.Everybody() {
		costs[id], alone[id] = &MemberCost{}, Of(id)
	}
	for i := range p.Groups {
		g := &p.Groups[i]
		for _, v := range g.Voters {
			c := costs[v.Member]
			if c == nil {
				continue
			}
			if !g.holds(Current, alone[v.Member]) {
				c.Stalled++
			}
			if !g.holds(Behind, alone[v.Member]) {
				c.Lost++
			}
			c.Needed = c.Needed || g.needs(v.Member, leaving)
		}
	}
	return costs
}

func (p *Picture) leaving() Members {
	leaving := Members{}
	for _, m := range p.View.Departing {
		leaving[m.Id] = true
	}
	return leaving
}

// StopCost returns a message that names the Raft groups that cannot accept writes while this member
// is down. It omits groups that are meant to have at most two voters, because they never tolerate a
// failure. The message is empty if no group is affected.
func (s *Safety) StopCost(ctx context.Context) string {
	return s.stopCost(ctx, func(*Picture, *Group) bool { return true })
}

// Awaited describes the Raft groups that cannot accept writes while this member is down. Unlike
// StopCost, it covers only the groups that may soon stop depending on this member, so that delaying
// the shutdown helps them.
func (s *Safety) Awaited(ctx context.Context) string {
	return s.stopCost(ctx, func(p *Picture, g *Group) bool { return p.awaits(g, s.cfg.Member) })
}

// awaits reports whether it is worth delaying member's shutdown for Raft group g. That is the case
// if g accepts writes and needs the member for quorum now, but may soon have a quorum without it.
func (p *Picture) awaits(g *Group, member uint64) bool {
	gone := Of(member)
	return g.holds(Current, nil) && !g.holds(Current, gone) && p.mayRecover(g, gone, Current)
}

func (s *Safety) stopCost(ctx context.Context, counts func(*Picture, *Group) bool) string {
	infos, _, err := s.cfg.Shards(ctx)
	if err != nil {
		return ""
	}
	p, gone := s.LookAt(ctx, infos, Depth{Tenants: true}), Of(s.cfg.Member)
	stalled := slices.DeleteFunc(Judge(p.Groups, gone).Stalled, func(g *Group) bool { return !g.toleratesFailure() || !counts(p, g) })
	if len(stalled) == 0 {
		return ""
	}
	return fmt.Sprintf("%s cannot accept writes until this member is back: %s", groups(stalled), p.because(stalled[0], gone, Current))
}

// Shortage describes the groups that should tolerate a failure but currently do not.
type Shortage struct {
	// Shards lists the affected shards of this cluster. Count is the number of all affected groups,
	// including the placement group and the tenants' groups.
	Shards []uint64
	Count  int
	// What describes the problem. Member names one member that must keep running, in a form that is
	// safe as a shell argument.
	What, Member string
}

// Shortage describes the Raft groups that should tolerate a failure but currently do not. It
// returns nil if any single member is safe to stop.
func (p *Picture) Shortage() *Shortage {
	fragile := Fragile(p.Groups)
	if len(fragile) == 0 {
		return nil
	}
	s := &Shortage{Count: len(fragile)}
	stay := Members{}
	for _, g := range fragile {
		if g.ID != placement.Shard && g.Tenant == "" {
			s.Shards = append(s.Shards, g.ID)
		}
		for _, v := range g.Voters {
			if v.State > Absent && !g.holds(Current, Of(v.Member)) {
				stay[v.Member] = true
			}
		}
	}
	first, gone := fragile[0], Members{}
	for _, v := range first.Voters {
		if stay[v.Member] && len(gone) == 0 {
			gone[v.Member] = true
		}
	}
	var ids []uint64
	for _, id := range p.View.Everybody() {
		if stay[id] {
			ids = append(ids, id)
		}
	}
	s.What = fmt.Sprintf("%s cannot accept writes: %s", groups(fragile), p.because(first, nil, Current))
	if len(ids) > 0 {
		names := make([]string, len(ids))
		for i, id := range ids {
			names[i] = Name(p.View, id)
		}
		slices.Sort(names)
		s.Member = Argument(p.View, ids[0])
		one := "it"
		if len(ids) > 1 {
			one = "one of them"
		}
		s.What = fmt.Sprintf("%s must keep running: without %s, %s would lose quorum: %s",
			enumerate(names), one, groups(fragile), p.because(first, gone, Current))
	}
	return s
}
