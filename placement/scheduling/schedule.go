package scheduling

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Schedule decides which replica changes to start now. It is a pure function. alive reports whether
// a member is connected, and gone whether it has been away for so long that its replicas are
// rebuilt elsewhere.
//
// In this order: a replica on a departed member that is dead is taken out, if a
// majority of the others is alive, and so is one on a member that is gone, if there
// is another member to hold it; a shard that has too few replicas gets one; a
// replica on a departing member moves, or is taken out where it can move nowhere;
// a shard that has too many loses one; and while there is nothing of that to do,
// replicas that share a zone move apart, or else replicas move from members that have two more than
// others. Shards that have the fewest replicas to count on come first.
//
// A dead replica is removed before a new one is added, because a group of three with one dead
// replica tolerates no more failures than a group of two, and the dead replica could not vouch for
// the new one's snapshot.
//
// Each shard has one change at a time, each member receives [maxIncoming] replicas at a time, and
// the cluster has at most Settings.MaxChanges changes per [changesMembers] members. Balancing needs
// a difference of two, counting changes in progress as done, so it never undoes its own moves.
//
// It looks at each shard a bounded number of times, whatever the number of members.
func Schedule(v *clusterstate.View, alive, gone func(member uint64) bool) []*kvdpb.PlacementCommand {
	return NewPlan(v, alive, gone).Decide(true)
}

// Decide is Schedule; balance reports whether replicas may be moved merely to even them out over
// members and zones.
func (s *Plan) Decide(balance bool) []*kvdpb.PlacementCommand {
	if s.budget <= 0 {
		return nil
	}
	if clusterstate.OrDefault(s.view.Settings.Repair, true) {
		s.repair()
	}
	if !balance || s.repairing {
		return s.commands
	}
	if len(s.commands) == 0 && s.zoned && clusterstate.OrDefault(s.view.Settings.Repair, true) {
		s.moveAll(s.apart)
	}
	if len(s.commands) == 0 && !s.sameCounts() && clusterstate.OrDefault(s.view.Settings.BalanceReplicas, true) {
		s.moveAll(s.evener)
	}
	return s.commands
}

const (
	// maxIncoming is how many replicas one member is given at a time: each is a copy
	// of a shard that it receives and writes.
	maxIncoming = 4
	// changesMembers is the number of members that Settings.MaxChanges applies to. Changes on
	// different members are independent, and a fixed limit would make a rebuild slower the larger
	// the cluster is.
	changesMembers = 8
)

// holder is what the scheduler knows of one member.
type holder struct {
	id uint64
	// zone is empty for a member that has none, or was removed.
	zone string
	// belongs: it was not removed.
	belongs, alive, gone bool
	// replicas counts as if what is in progress were done.
	replicas int
	// incoming counts the replicas that it is being given.
	incoming int
}

// Plan is one snapshot of a cluster and the decisions made from it.
type Plan struct {
	view    *clusterstate.View
	members map[uint64]*holder
	// takers are the members that may get replicas, those with the fewest first.
	takers []*holder
	// zoned: some of them have a zone.
	zoned bool
	// target is how many replicas a shard shall have.
	target int
	// repairing: a change is in progress that does not merely balance.
	repairing bool
	budget    int
	commands  []*kvdpb.PlacementCommand
}

// NewPlan builds a plan from a view.
func NewPlan(v *clusterstate.View, alive, gone func(uint64) bool) *Plan {
	s := &Plan{view: v, target: v.WantedReplicas(), members: make(map[uint64]*holder, len(v.Members)+len(v.Departing))}
	for _, m := range v.Departing {
		s.members[m.Id] = &holder{id: m.Id, alive: alive(m.Id)}
	}
	for _, m := range v.Members {
		st := &holder{id: m.Id, zone: m.Zone, belongs: true, alive: alive(m.Id), gone: gone(m.Id)}
		s.members[m.Id] = st
		if !m.Learner && m.Name != "" {
			s.takers = append(s.takers, st)
			s.zoned = s.zoned || m.Zone != ""
		}
	}
	s.budget = int(clusterstate.OrDefault(v.Settings.MaxChanges, clusterstate.DefaultMaxChanges)) * max((len(s.takers)+changesMembers-1)/changesMembers, 1)
	for _, d := range v.Map.All() {
		for _, r := range d.Replicas {
			if !r.Leaving || r.Rebuild {
				s.of(r.Member).replicas++
			}
		}
		s.count(d)
	}
	s.sortTakers()
	return s
}

// count accounts for a shard's change in progress.
func (s *Plan) count(d *kvdpb.Descriptor) {
	r := d.Changing()
	if r == nil {
		return
	}
	s.budget--
	st := s.of(r.Member)
	old := d.ReplicaByID(r.Replaces)
	switch {
	case r.Leaving:
		s.repairing = s.repairing || !st.belongs || !st.alive
	case old == nil:
		st.incoming++
		s.repairing = true
	default:
		st.incoming++
		from := s.of(old.Member)
		from.replicas--
		s.repairing = s.repairing || !from.belongs || !from.alive
	}
}

// of returns the state of a member. An unknown member counts as dead.
func (s *Plan) of(member uint64) *holder {
	st := s.members[member]
	if st == nil {
		st = &holder{id: member}
		s.members[member] = st
	}
	return st
}

func (s *Plan) sortTakers() {
	slices.SortFunc(s.takers, func(a, b *holder) int {
		return cmp.Or(cmp.Compare(a.replicas, b.replicas), cmp.Compare(a.id, b.id))
	})
}

// repairCandidate is a shard with missing, surplus or misplaced replicas.
type repairCandidate struct {
	*kvdpb.Descriptor
	// staying counts the replicas on members that were not removed, sound those of
	// them that can be counted on.
	staying, sound int
	// departing is a replica on a member that was removed, gone one on a member
	// that is away for long; nil for none.
	departing, gone *kvdpb.Replica
}

// examine looks at a shard. ok is false if there is nothing to repair.
func (s *Plan) examine(d *kvdpb.Descriptor) (p repairCandidate, ok bool) {
	p.Descriptor = d
	for _, r := range d.Replicas {
		st := s.of(r.Member)
		switch {
		case !st.belongs:
			if p.departing == nil || (s.of(p.departing.Member).alive && !st.alive) {
				p.departing = r
			}
			continue
		case st.alive:
			p.sound++
		case st.gone:
			p.gone = r
		}
		p.staying++
	}
	return p, p.departing != nil || p.gone != nil || p.staying != s.target
}

// repair begins repairs, those first whose shards have the fewest replicas that can
// be counted on.
func (s *Plan) repair() {
	var patients []repairCandidate
	for _, d := range s.view.Map.Live() {
		if p, ok := s.examine(d); ok && clusterstate.Doing(s.view.Map, d) == "" {
			patients = append(patients, p)
		}
	}
	slices.SortFunc(patients, func(a, b repairCandidate) int {
		return cmp.Or(cmp.Compare(a.sound, b.sound), cmp.Compare(a.Shard, b.Shard))
	})
	for i := range patients {
		if len(s.commands) >= s.budget {
			return
		}
		s.repairShard(&patients[i])
	}
}

func (s *Plan) repairShard(p *repairCandidate) {
	if p.departing != nil && !s.of(p.departing.Member).alive {
		if s.survives(p.Descriptor, p.departing) {
			s.remove(p.Descriptor, p.departing)
		}
		return
	}
	to := s.taker(p.Descriptor, cmp.Or(p.departing, p.gone))
	switch {
	case p.departing == nil && p.gone != nil:
		// Keep the replica if no other member can take it, because its member may return.
		if to != nil && s.survives(p.Descriptor, p.gone) {
			s.remove(p.Descriptor, p.gone)
		}
	case p.staying < s.target && to != nil:
		// The departing one, if there is one, leaves when this one votes.
		s.add(p.Descriptor, to, p.departing)
	case p.departing != nil && p.staying > 0 && (p.staying >= s.target || !s.hasTaker(p.Descriptor)):
		s.remove(p.Descriptor, p.departing)
	case p.departing == nil && p.staying > s.target && s.target > 0:
		s.remove(p.Descriptor, s.surplus(p.Descriptor))
	}
}

// survives reports whether the shard can remove r, whose member is absent. That needs a live
// majority of all its replicas, counting r. Otherwise r must return.
func (s *Plan) survives(d *kvdpb.Descriptor, r *kvdpb.Replica) bool {
	up := 0
	for _, o := range d.Replicas {
		if o != r && s.of(o.Member).alive {
			up++
		}
	}
	return up > len(d.Replicas)/2
}

// taker returns the member that gets a replica of the shard in place of out, which may be nil: the
// least loaded member in the zones with the fewest of the shard's replicas. It returns nil while
// all of those are at maxIncoming, because that is temporary.
func (s *Plan) taker(d *kvdpb.Descriptor, out *kvdpb.Replica) (to *holder) {
	fewest := len(d.Replicas) + 1
	for _, st := range s.takers {
		if !st.alive || d.ReplicaOn(st.id) != nil {
			continue
		}
		n := s.inZone(d, st.zone, out)
		if n < fewest {
			fewest, to = n, nil
		}
		if n == fewest && to == nil && st.incoming < maxIncoming {
			if to = st; n == 0 {
				break
			}
		}
	}
	return to
}

// hasTaker reports whether a member could take a replica of the shard, ignoring maxIncoming.
func (s *Plan) hasTaker(d *kvdpb.Descriptor) bool {
	return slices.ContainsFunc(s.takers, func(st *holder) bool { return st.alive && d.ReplicaOn(st.id) == nil })
}

// surplus returns the best replica to remove: one on a dead member, or else the one on the most
// loaded member in a zone with the most of the shard's replicas.
func (s *Plan) surplus(d *kvdpb.Descriptor) *kvdpb.Replica {
	for _, r := range d.Replicas {
		if !s.of(r.Member).alive {
			return r
		}
	}
	return slices.MaxFunc(d.Replicas, func(a, b *kvdpb.Replica) int {
		x, y := s.of(a.Member), s.of(b.Member)
		return cmp.Or(cmp.Compare(s.inZone(d, x.zone, a), s.inZone(d, y.zone, b)), cmp.Compare(x.replicas, y.replicas))
	})
}

func (s *Plan) add(d *kvdpb.Descriptor, to *holder, replaces *kvdpb.Replica) {
	c := &kvdpb.AddReplica{Shard: d.Shard, Config: d.Config, Member: to.id}
	to.replicas++
	to.incoming++
	if replaces != nil {
		c.Replaces = replaces.Replica
		s.of(replaces.Member).replicas--
	}
	s.sortTakers()
	s.commands = append(s.commands, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddReplica{AddReplica: c}})
}

func (s *Plan) remove(d *kvdpb.Descriptor, r *kvdpb.Replica) {
	s.of(r.Member).replicas--
	s.sortTakers()
	s.commands = append(s.commands, clusterstate.Removal(d, r))
}
