package scheduling

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Schedule decides which replica changes to start now. It is a pure function. alive reports whether
// a member is connected. gone reports whether a member has been disconnected for so long that its
// replicas should be rebuilt elsewhere.
//
// Repairs come first, starting with the shards that have the fewest healthy replicas:
//
//   - A replica on a removed member that is down is dropped if the shard has a quorum without it.
//   - A replica on a member that is gone is dropped on the same condition, provided that another
//     member can replace it.
//   - An under-replicated shard gets a new replica.
//   - A replica on a removed member that is still running is moved, or dropped if no member can
//     receive it.
//   - An over-replicated shard loses a replica.
//
// If nothing needs repair, replicas that share a zone are moved apart. Last, replicas move off
// members that hold at least two more replicas than other members.
//
// A dead replica is removed before a new replica is added, for two reasons. A group of three with
// one dead replica tolerates no more failures than a group of two. Also, the dead replica could not
// vouch for the snapshot that the new replica receives.
//
// Each shard has one change at a time, each member receives [maxIncoming] replicas at a time, and
// the cluster has at most Settings.MaxChanges changes per [changesMembers] members. Balancing needs
// a difference of two, counting changes in progress as done, so it never undoes its own moves.
//
// Schedule looks at each shard a bounded number of times, whatever the number of members.
func Schedule(v *clusterstate.View, alive, gone func(member uint64) bool) []*kvdpb.PlacementCommand {
	return NewPlan(v, alive, gone).Decide(true)
}

// Decide returns the replica changes to start, as described at Schedule. If balance is false, it
// only repairs, and does not move replicas to balance members or zones.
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
		s.moveAll(s.moveAcrossZones)
	}
	if len(s.commands) == 0 && !s.sameCounts() && clusterstate.OrDefault(s.view.Settings.BalanceReplicas, true) {
		s.moveAll(s.moveToBalance)
	}
	return s.commands
}

const (
	// maxIncoming limits how many replicas one member receives concurrently, because the member
	// must download and write a copy of each shard.
	maxIncoming = 4
	// changesMembers scales the limit on concurrent replica changes with the cluster's size. For
	// every eight members, Settings.MaxChanges changes may run at a time. This is safe because
	// changes on different members are independent. With a fixed limit, rebuilds would take longer
	// in larger clusters.
	changesMembers = 8
)

// memberState is the scheduler's information about one member.
type memberState struct {
	id uint64
	// zone is empty for a member that has none, or was removed.
	zone string
	// belongs is false if the member has been removed from the cluster. alive is true if the member
	// is connected. gone is true if it has been disconnected for so long that its replicas are
	// rebuilt elsewhere.
	belongs, alive, gone bool
	// replicas is the number of replicas that the member will hold once the changes in progress
	// have finished.
	replicas int
	// incoming is the number of replicas that are being added to the member.
	incoming int
}

// Plan holds a snapshot of the cluster's members and replicas, and the replica changes that were
// decided from that snapshot.
type Plan struct {
	view    *clusterstate.View
	members map[uint64]*memberState
	// receivers are the members that may receive replicas, in ascending order of replica count.
	receivers []*memberState
	// zoned is true if at least one of the members that may receive replicas has a zone.
	zoned bool
	// target is the desired number of replicas per shard.
	target int
	// repairing is true while a repair is in progress. It suspends balancing.
	repairing bool
	budget    int
	commands  []*kvdpb.PlacementCommand
}

// NewPlan builds a Plan from a snapshot of the cluster state. alive(id) reports whether a member is
// connected. gone(id) reports whether a member has been disconnected for so long that its replicas
// should be rebuilt elsewhere.
func NewPlan(v *clusterstate.View, alive, gone func(uint64) bool) *Plan {
	s := &Plan{view: v, target: v.WantedReplicas(), members: make(map[uint64]*memberState, len(v.Members)+len(v.Departing))}
	for _, m := range v.Departing {
		s.members[m.Id] = &memberState{id: m.Id, alive: alive(m.Id)}
	}
	for _, m := range v.Members {
		st := &memberState{id: m.Id, zone: m.Zone, belongs: true, alive: alive(m.Id), gone: gone(m.Id)}
		s.members[m.Id] = st
		if !m.Learner && m.Name != "" {
			s.receivers = append(s.receivers, st)
			s.zoned = s.zoned || m.Zone != ""
		}
	}
	s.budget = int(clusterstate.OrDefault(v.Settings.MaxChanges, clusterstate.DefaultMaxChanges)) * max((len(s.receivers)+changesMembers-1)/changesMembers, 1)
	for _, d := range v.Map.All() {
		for _, r := range d.Replicas {
			if !r.Leaving || r.Rebuild {
				s.stateOf(r.Member).replicas++
			}
		}
		s.count(d)
	}
	s.sortReceivers()
	return s
}

// count adds a shard's replica change in progress, if any, to the plan: it reduces the budget of
// concurrent changes and adjusts the counts of the members involved.
func (s *Plan) count(d *kvdpb.Descriptor) {
	r := d.Changing()
	if r == nil {
		return
	}
	s.budget--
	st := s.stateOf(r.Member)
	old := d.ReplicaByID(r.Replaces)
	switch {
	case r.Leaving:
		s.repairing = s.repairing || !st.belongs || !st.alive
	case old == nil:
		st.incoming++
		s.repairing = true
	default:
		st.incoming++
		from := s.stateOf(old.Member)
		from.replicas--
		s.repairing = s.repairing || !from.belongs || !from.alive
	}
}

// stateOf returns the state of a member. An unknown member counts as dead.
func (s *Plan) stateOf(member uint64) *memberState {
	st := s.members[member]
	if st == nil {
		st = &memberState{id: member}
		s.members[member] = st
	}
	return st
}

func (s *Plan) sortReceivers() {
	slices.SortFunc(s.receivers, func(a, b *memberState) int {
		return cmp.Or(cmp.Compare(a.replicas, b.replicas), cmp.Compare(a.id, b.id))
	})
}

// repairCandidate is a shard with missing, surplus or misplaced replicas.
type repairCandidate struct {
	*kvdpb.Descriptor
	// staying counts the replicas on members that have not been removed. healthy counts the staying
	// replicas whose member is alive.
	staying, healthy int
	// departing is a replica on a removed member, and gone is a replica on a member that has been
	// unreachable for too long. Each is nil if there is no such replica.
	departing, gone *kvdpb.Replica
}

// examine classifies the replicas of a shard. ok is false if the shard needs no repair.
func (s *Plan) examine(d *kvdpb.Descriptor) (p repairCandidate, ok bool) {
	p.Descriptor = d
	for _, r := range d.Replicas {
		st := s.stateOf(r.Member)
		switch {
		case !st.belongs:
			if p.departing == nil || (s.stateOf(p.departing.Member).alive && !st.alive) {
				p.departing = r
			}
			continue
		case st.alive:
			p.healthy++
		case st.gone:
			p.gone = r
		}
		p.staying++
	}
	return p, p.departing != nil || p.gone != nil || p.staying != s.target
}

// repair plans repairs, starting with the shards that have the fewest healthy replicas.
func (s *Plan) repair() {
	var candidates []repairCandidate
	for _, d := range s.view.Map.Live() {
		if p, ok := s.examine(d); ok && clusterstate.Doing(s.view.Map, d) == "" {
			candidates = append(candidates, p)
		}
	}
	slices.SortFunc(candidates, func(a, b repairCandidate) int {
		return cmp.Or(cmp.Compare(a.healthy, b.healthy), cmp.Compare(a.Shard, b.Shard))
	})
	for i := range candidates {
		if len(s.commands) >= s.budget {
			return
		}
		s.repairShard(&candidates[i])
	}
}

func (s *Plan) repairShard(p *repairCandidate) {
	if p.departing != nil && !s.stateOf(p.departing.Member).alive {
		if s.survives(p.Descriptor, p.departing) {
			s.remove(p.Descriptor, p.departing)
		}
		return
	}
	to := s.pickReceiver(p.Descriptor, cmp.Or(p.departing, p.gone))
	switch {
	case p.departing == nil && p.gone != nil:
		// Remove the unreachable replica only if another member can replace it. Otherwise keep it,
		// because its member may return.
		if to != nil && s.survives(p.Descriptor, p.gone) {
			s.remove(p.Descriptor, p.gone)
		}
	case p.staying < s.target && to != nil:
		// Add a replica. If the shard still has a replica on a removed member (p.departing), the
		// new replica replaces it. The old replica is dropped once the new replica is a voter.
		s.add(p.Descriptor, to, p.departing)
	case p.departing != nil && p.staying > 0 && (p.staying >= s.target || !s.hasReceiver(p.Descriptor)):
		s.remove(p.Descriptor, p.departing)
	case p.departing == nil && p.staying > s.target && s.target > 0:
		s.remove(p.Descriptor, s.surplus(p.Descriptor))
	}
}

// survives reports whether the shard has the quorum to remove the replica r, whose member is down.
// A majority of the shard's replicas must be running, where r still counts toward the total.
// Otherwise the shard has to wait until r's member returns.
func (s *Plan) survives(d *kvdpb.Descriptor, r *kvdpb.Replica) bool {
	up := 0
	for _, o := range d.Replicas {
		if o != r && s.stateOf(o.Member).alive {
			up++
		}
	}
	return up > len(d.Replicas)/2
}

// pickReceiver chooses the member that gets a new replica of the shard. The parameter "out" is the
// replica to be replaced, or nil.
//
// It prefers the zones with the fewest of the shard's replicas, and picks the least loaded member
// there. It returns nil if all members in those zones are busy receiving other replicas
// (maxIncoming). They will be free soon, so waiting is better than using another zone.
func (s *Plan) pickReceiver(d *kvdpb.Descriptor, out *kvdpb.Replica) (to *memberState) {
	fewest := len(d.Replicas) + 1
	for _, st := range s.receivers {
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

// hasReceiver reports whether a member could take a replica of the shard, ignoring maxIncoming.
func (s *Plan) hasReceiver(d *kvdpb.Descriptor) bool {
	return slices.ContainsFunc(s.receivers, func(st *memberState) bool { return st.alive && d.ReplicaOn(st.id) == nil })
}

// surplus returns the best replica of the shard to remove. It prefers a replica on a member that is
// down. Otherwise it picks the most loaded member in the zones that have the most replicas of the
// shard.
func (s *Plan) surplus(d *kvdpb.Descriptor) *kvdpb.Replica {
	for _, r := range d.Replicas {
		if !s.stateOf(r.Member).alive {
			return r
		}
	}
	return slices.MaxFunc(d.Replicas, func(a, b *kvdpb.Replica) int {
		x, y := s.stateOf(a.Member), s.stateOf(b.Member)
		return cmp.Or(cmp.Compare(s.inZone(d, x.zone, a), s.inZone(d, y.zone, b)), cmp.Compare(x.replicas, y.replicas))
	})
}

func (s *Plan) add(d *kvdpb.Descriptor, to *memberState, replaces *kvdpb.Replica) {
	c := &kvdpb.AddReplica{Shard: d.Shard, Config: d.Config, Member: to.id}
	to.replicas++
	to.incoming++
	if replaces != nil {
		c.Replaces = replaces.Replica
		s.stateOf(replaces.Member).replicas--
	}
	s.sortReceivers()
	s.commands = append(s.commands, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddReplica{AddReplica: c}})
}

func (s *Plan) remove(d *kvdpb.Descriptor, r *kvdpb.Replica) {
	s.stateOf(r.Member).replicas--
	s.sortReceivers()
	s.commands = append(s.commands, clusterstate.Removal(d, r))
}
