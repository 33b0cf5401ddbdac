package plan

import (
	"maps"
	"slices"
)

// Action is a member's next step.
type Action int

const (
	// Wait changes nothing.
	Wait Action = iota
	// Compare adds the digests of the decision's windows to the member's report.
	Compare
	// CheckSpace checks the disk space for the source's file, and sets the report's SpaceFor.
	CheckSpace
	// Fence fences the data directory.
	Fence
	// Replay replays the member's own log, and stores the file and the plan.
	Replay
	// Fetch copies the file from the plan's source, and stores the file and the plan.
	Fetch
	// Discard forgets the stored plan.
	Discard
	// Build builds the store from the stored plan's file.
	Build
	// Refuse ends the conversion, because the member has the newest log and cannot replay it.
	Refuse
	// Disagree ends the conversion, because the members differ and no majority can settle it.
	Disagree
	// Leave ends the conversion of a member that was removed from the etcd cluster.
	Leave
)

// Round holds the responses of the other members, by member ID. All requests of a round must be
// sent after the member's previous action has finished, because an older response could make the
// member discard a valid plan.
type Round struct {
	Reports map[uint64]*Report
	// Converted holds the members that already run kvd.
	Converted map[uint64]bool
}

// Decision is the result of Decide.
type Decision struct {
	Action Action
	// Plan is set for Replay and Fetch. For Replay, it lacks the file's checksum and size.
	Plan *Plan
	// Windows is set for Compare, by the ID of the other member.
	Windows map[uint64]Window
	// Source is the member whose log is to be replayed, once that is known.
	Source *Report
	// Outliers lists the members that differ from a majority, and Differences describes what
	// differs. Unless the action is Disagree, the majority's data replaces that of the outliers.
	Outliers    []Member
	Differences []string
	// Missing lists the members that Wait waits for.
	Missing []Member
	// Query lists the members to ask in the next round. It may include this member.
	Query []Member
}

// Decide returns the next step of the member whose state is self.
func Decide(self *Report, round Round) Decision {
	reports := map[uint64]*Report{}
	maps.Copy(reports, round.Reports)
	reports[self.Member] = self
	if self.Plan != nil {
		return decideWithPlan(self.Plan, reports, round.Converted)
	}
	// The newest log decides who must take part. An older one may list members that are long gone.
	newest := newestOf(slices.Collect(maps.Values(reports)))
	c := council{reports: reports, voters: without(newest.Voters, func(id uint64) bool { return !includes(newest.Members, id) && removed(id, reports) })}
	absent := without(c.voters, func(id uint64) bool { return reports[id] != nil })
	offered := offeredPlan(self, reports)

	d := Decision{Query: c.voters}
	switch {
	case offered != nil && includes(offered.Members, self.Member):
		d.Action, d.Plan, d.Query = Fetch, offered, offered.Members
	case offered != nil, !includes(c.voters, self.Member) && newest.Unfit == "":
		d.Action = Leave
	case len(absent) > 0:
		d.Missing = absent
	case !includes(c.voters, self.Member): // a log that cannot be replayed proves no removal
		d.Source, d.Missing = newest, without(c.voters, func(id uint64) bool { return id != newest.Member })
	default:
		d = c.decide(self, newest)
		d.Query = c.voters
	}
	return d
}

// decide returns the next step of a voter that has no plan, and has the reports of all voters.
func (c council) decide(self, newest *Report) Decision {
	if windows := c.uncompared(self); len(windows) > 0 {
		return Decision{Action: Compare, Windows: windows}
	}
	// A voter with a plan is either ahead of this member, or about to discard that plan.
	if late := c.where(func(r *Report) bool { return r.Plan != nil || len(c.uncompared(r)) > 0 }); len(late) > 0 {
		return Decision{Missing: late}
	}
	d := c.elect(newest)
	if d.Action == Disagree {
		return d
	}
	source := d.Source
	unchecked := c.where(func(r *Report) bool { return r.Fence == 0 && r.SpaceFor < source.Bytes })
	unfenced := c.where(func(r *Report) bool { return r.Fence == 0 })
	switch {
	case source.Unfit != "" && source == self: // only etcd can help, so no member fences
		d.Action = Refuse
	case source.Unfit != "", len(unfenced) == 0 && source != self:
		d.Missing = c.where(func(r *Report) bool { return r == source })
	case includes(unchecked, self.Member):
		d.Action = CheckSpace
	case len(unchecked) > 0:
		d.Missing = unchecked
	case self.Fence == 0:
		d.Action = Fence
	case len(unfenced) > 0:
		d.Missing = unfenced
	default:
		d.Action, d.Plan = Replay, c.newPlan(self)
	}
	return d
}

// newPlan returns the plan for replaying the log of source.
func (c council) newPlan(source *Report) *Plan {
	p := &Plan{Source: source.Member, Members: source.Members, Fences: map[uint64]uint64{}}
	for _, m := range c.voters {
		p.Fences[m.ID] = c.reports[m.ID].Fence
		p.Term = max(p.Term, c.reports[m.ID].Term)
	}
	return p
}

func newestOf(reports []*Report) (newest *Report) {
	for _, r := range reports {
		if newest == nil || r.newerThan(newest) {
			newest = r
		}
	}
	return newest
}

// removed reports whether any member knows that a removal is committed.
func removed(id uint64, reports map[uint64]*Report) bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(reports)), func(r *Report) bool { return slices.Contains(r.Removed, id) })
}

func decideWithPlan(plan *Plan, reports map[uint64]*Report, converted map[uint64]bool) Decision {
	d, want := Decision{Query: plan.Members}, plan.ID()
	missing := without(plan.Members, func(id uint64) bool { return reports[id] != nil && reports[id].Plan.ID() == want })
	switch {
	case len(missing) == 0, slices.ContainsFunc(plan.Members, func(m Member) bool { return converted[m.ID] }):
		d.Action = Build
	case plan.outdated(reports):
		d.Action = Discard
	default:
		d.Missing = missing
	}
	return d
}

// offeredPlan returns a plan for the member's current fence, or nil. Only the source offers a plan,
// so that members cannot pass an outdated plan back and forth.
func offeredPlan(self *Report, reports map[uint64]*Report) *Plan {
	for _, id := range slices.Sorted(maps.Keys(reports)) {
		if p := reports[id].Plan; p != nil && p.Source == id && self.Fence != 0 && p.Fences[self.Member] == self.Fence && !p.outdated(reports) {
			return p
		}
	}
	return nil
}

// without returns the members for whose ID drop returns false.
func without(members []Member, drop func(id uint64) bool) []Member {
	return slices.DeleteFunc(slices.Clone(members), func(m Member) bool { return drop(m.ID) })
}
