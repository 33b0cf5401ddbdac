package scheduling

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/internal/store/capacity"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/balance"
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
//   - A replica on a member that is gone is moved, on the same condition.
//   - An under-replicated shard gets a new replica.
//   - A replica on a removed member that is still running is moved, or dropped if no member can
//     receive it.
//   - A removed member whose data does not fit elsewhere loses no replica until it is gone.
//   - An over-replicated shard loses a replica.
//   - Learners get the replicas that they will need as voters (see View.PlannedReplicas).
//
// If nothing needs repair, replicas that share a zone are moved apart. Last, replicas move off
// members that hold at least two more replicas than other members.
//
// The replica of a member that is gone stays until its successor votes, because that member may
// return with its data during the copy.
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
// only repairs and relieves members that are short of space (see Plan.Space), and does not move
// replicas to balance counts or zones.
func (s *Plan) Decide(balance bool) []*kvdpb.PlacementCommand {
	s.Cancel()
	s.Repair()
	s.Relieve()
	if balance {
		s.SpreadZones()
		s.EvenCounts()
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
	// maxWithoutCopy is how many changes that copy no data may run in addition to that limit.
	maxWithoutCopy = 32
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
	learner              bool
	// replicas is the number of replicas that the member will hold once the changes in progress
	// have finished.
	replicas int
	// incoming is the number of replicas that are being added to the member.
	incoming int
}

// Plan holds a snapshot of the cluster's members and replicas, and the replica changes that were
// decided from that snapshot.
type Plan struct {
	// MayReturn reports whether a removed member that is down may still come back with its data.
	// Its replicas are then treated like those of a member that is gone. MayReturn may be nil.
	MayReturn func(member uint64) bool
	// Space returns a recent measurement of disk space. The plan calls it at most once, and only if
	// a copy is possible or in progress. If Space is nil, everything fits.
	Space func() *replication.Space
	// Held lists the replicas that are not moved to even out the counts.
	Held balance.Held
	// Occupied, which may be nil, reports whether an operation holds a shard although the shard's
	// descriptor may not show it. Only repairs change the replicas of such a shard.
	Occupied func(shard uint64) bool

	space    *replication.Space
	capacity *capacity.Cluster
	view     *clusterstate.View
	members  map[uint64]*memberState
	// receivers are the members that may receive replicas, in ascending order of replica count.
	receivers []*memberState
	// learners are the learners that have started. They are not among the receivers.
	learners []*memberState
	// absorbed are the right shards of the merges whose remaining moves capacity does not include.
	absorbed []*kvdpb.Descriptor
	// zoned is true if at least one of the members that may receive replicas has a zone.
	zoned bool
	// target is the desired number of voters per shard. planned is that number after the learners'
	// promotion.
	target, planned int
	// repairing is true while a repair is in progress. It suspends balancing.
	repairing bool
	budget    int
	commands  []*kvdpb.PlacementCommand
	reasons   map[*kvdpb.PlacementCommand]string
}

// Reason explains to operators why the plan adds or removes a replica.
func (s *Plan) Reason(command *kvdpb.PlacementCommand) string { return s.reasons[command] }

// NewPlan builds a Plan from a snapshot of the cluster state. alive(id) reports whether a member is
// connected. gone(id) reports whether a member has been disconnected for so long that its replicas
// should be rebuilt elsewhere.
func NewPlan(v *clusterstate.View, alive, gone func(uint64) bool) *Plan {
	s := &Plan{
		view: v, target: v.WantedReplicas(), planned: v.PlannedReplicas(),
		members: make(map[uint64]*memberState, len(v.Members)+len(v.Departing)), reasons: map[*kvdpb.PlacementCommand]string{},
	}
	for _, m := range v.Departing {
		s.members[m.Id] = &memberState{id: m.Id, alive: alive(m.Id), gone: gone(m.Id)}
	}
	for _, m := range v.Members {
		st := &memberState{id: m.Id, zone: m.Zone, belongs: true, alive: alive(m.Id), gone: gone(m.Id), learner: m.Learner}
		s.members[m.Id] = st
		switch {
		case m.Name == "":
		case m.Learner:
			s.learners = append(s.learners, st)
		default:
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

func (s *Plan) add(d *kvdpb.Descriptor, to *memberState, replaces *kvdpb.Replica, reason string) {
	c := &kvdpb.AddReplica{Shard: d.Shard, Config: d.Config, Member: to.id}
	if d.ReplicaOn(to.id) == nil {
		to.replicas++
		to.incoming++
		if s.measure() {
			s.capacity.Add(to.id, s.capacity.Shard(d.Shard))
		}
	}
	if replaces != nil {
		c.Replaces = replaces.Replica
		s.release(d, replaces)
	}
	s.sortReceivers()
	s.queue(&kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AddReplica{AddReplica: c}}, reason)
}

func (s *Plan) remove(d *kvdpb.Descriptor, r *kvdpb.Replica, reason string) {
	s.release(d, r)
	s.sortReceivers()
	s.queue(clusterstate.Removal(d, r), reason)
}

func (s *Plan) queue(command *kvdpb.PlacementCommand, reason string) {
	s.commands = append(s.commands, command)
	s.reasons[command] = reason
}

// release records that a replica will leave its member.
func (s *Plan) release(d *kvdpb.Descriptor, r *kvdpb.Replica) {
	s.stateOf(r.Member).replicas--
	if s.capacity != nil {
		s.capacity.Remove(r.Member, s.capacity.Shard(d.Shard))
	}
}
