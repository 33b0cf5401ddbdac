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
	newest := self
	for _, r := range reports {
		if r.newerThan(newest) {
			newest = r
		}
	}
	voters := newest.Voters
	absent := without(voters, func(id uint64) bool { return reports[id] != nil })
	// A voter with a plan is either ahead of this member, or about to discard that plan.
	unready := without(voters, func(id uint64) bool { return reports[id] != nil && reports[id].Fence != 0 && reports[id].Plan == nil })
	source := without(voters, func(id uint64) bool { return id != newest.Member })
	offered := offeredPlan(self, reports)
	// If the newest log cannot be replayed, a voter that is absent may have a better one.
	// Otherwise, only etcd can help, so do not fence.
	unfit := newest.Unfit != "" && offered == nil

	d := Decision{Query: voters}
	switch {
	case unfit && len(absent) > 0:
		d.Missing = absent
	case unfit && newest != self:
		d.Missing = source
	case unfit:
		d.Action = Refuse
	case !includes(voters, self.Member), offered != nil && !includes(offered.Members, self.Member):
		d.Action = Leave
	case self.Fence == 0 && len(absent) > 0:
		d.Missing = absent
	case self.Fence == 0:
		d.Action = Fence
	case offered != nil:
		d.Action, d.Plan, d.Query = Fetch, offered, offered.Members
	case len(unready) > 0:
		d.Missing = unready
	case newest != self:
		d.Missing = source
	default:
		d.Action, d.Plan = Replay, newPlan(self, reports)
	}
	return d
}

// newPlan returns the plan for replaying the log of source. reports must include all its voters.
func newPlan(source *Report, reports map[uint64]*Report) *Plan {
	p := &Plan{Source: source.Member, Members: source.Members, Fences: map[uint64]uint64{}}
	for _, m := range source.Voters {
		p.Fences[m.ID] = reports[m.ID].Fence
		p.Term = max(p.Term, reports[m.ID].Term)
	}
	return p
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
