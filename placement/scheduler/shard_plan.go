package scheduler

import (
	"cmp"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
	// belongs is false if the member has been removed from the cluster. alive is false if the
	// member is in Snapshot.Down. gone is true if it has been down for so long that its replicas
	// are rebuilt elsewhere.
	belongs, alive, gone bool
	learner              bool
	// replicas is the number of replicas that the member will hold once the changes in progress
	// have finished.
	replicas int
	// incoming is the number of replicas that are being added to the member.
	incoming int
}

// ShardPlan holds a snapshot of the cluster's members and replicas, and the replica changes that
// were decided from that snapshot.
//
// Each rule adds its commands to the plan. A rule does nothing if an earlier one has added any,
// because the scheduler decides again as soon as those are applied. A rule looks at each shard a
// bounded number of times, whatever the number of members.
//
// Each shard has one change at a time, each member receives [maxIncoming] replicas at a time, and
// the cluster has at most Settings.MaxChanges changes per [changesMembers] members.
type ShardPlan struct {
	// Space returns a recent measurement of disk space. The plan calls it at most once, and only if
	// a copy is possible or in progress. If Space is nil, everything fits.
	Space func() *replication.Space

	// held lists the replicas that are not moved to even out the counts.
	held balance.Held
	// occupied lists the shards that an operation holds, although their descriptors may not show
	// it. Only repairs change the replicas of such a shard.
	occupied map[uint64]bool
	space    *replication.Space
	capacity *replication.Capacity
	view     *clusterstate.View
	members  map[uint64]*memberState
	// mayReturn is Snapshot.MayReturn. The replicas of a member that may return are treated like
	// those of a member that is gone.
	mayReturn func(member uint64) bool
	// stalled is Snapshot.Stalled.
	stalled func() map[uint64]bool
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
	// commands are those that the rules have added so far. reasons explains each to operators.
	commands []*kvdpb.PlacementCommand
	reasons  map[*kvdpb.PlacementCommand]string
}

// ShardPlan returns the planner that assigns shard replicas to members. It ignores disk space.
func (s *Snapshot) ShardPlan() *ShardPlan {
	v := s.View
	p := &ShardPlan{
		view: v, mayReturn: s.MayReturn, stalled: s.Stalled, target: v.WantedReplicas(), planned: v.PlannedReplicas(),
		members: make(map[uint64]*memberState, len(v.Members)+len(v.Departing)), reasons: map[*kvdpb.PlacementCommand]string{},
	}
	for _, m := range v.Departing {
		p.members[m.Id] = &memberState{id: m.Id, alive: s.alive(m.Id), gone: s.Gone(m.Id)}
	}
	for _, m := range v.Members {
		st := &memberState{id: m.Id, zone: m.Zone, belongs: true, alive: s.alive(m.Id), gone: s.Gone(m.Id), learner: m.Learner}
		p.members[m.Id] = st
		switch {
		case m.Name == "":
		case m.Learner:
			p.learners = append(p.learners, st)
		default:
			p.receivers = append(p.receivers, st)
			p.zoned = p.zoned || m.Zone != ""
		}
	}
	p.budget = int(clusterstate.OrDefault(v.Settings.MaxChanges, clusterstate.DefaultMaxChanges)) * max((len(p.receivers)+changesMembers-1)/changesMembers, 1)
	for _, d := range v.Map.All() {
		for _, r := range d.Replicas {
			if !r.Leaving || r.Rebuild {
				p.stateOf(r.Member).replicas++
			}
		}
		p.count(d)
	}
	p.sortReceivers()
	return p
}

// count adds a shard's replica change in progress, if any, to the plan: it reduces the budget of
// concurrent changes and adjusts the counts of the members involved.
func (s *ShardPlan) count(d *kvdpb.Descriptor) {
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
func (s *ShardPlan) stateOf(member uint64) *memberState {
	st := s.members[member]
	if st == nil {
		st = &memberState{id: member}
		s.members[member] = st
	}
	return st
}

func (s *ShardPlan) sortReceivers() {
	slices.SortFunc(s.receivers, func(a, b *memberState) int {
		return cmp.Or(cmp.Compare(a.replicas, b.replicas), cmp.Compare(a.id, b.id))
	})
}

func (s *ShardPlan) add(d *kvdpb.Descriptor, to *memberState, replaces *kvdpb.Replica, reason string) {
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

func (s *ShardPlan) remove(d *kvdpb.Descriptor, r *kvdpb.Replica, reason string) {
	s.release(d, r)
	s.sortReceivers()
	s.queue(clusterstate.Removal(d, r), reason)
}

func (s *ShardPlan) queue(command *kvdpb.PlacementCommand, reason string) {
	s.commands = append(s.commands, command)
	s.reasons[command] = reason
}

// release records that a replica will leave its member.
func (s *ShardPlan) release(d *kvdpb.Descriptor, r *kvdpb.Replica) {
	s.stateOf(r.Member).replicas--
	if s.capacity != nil {
		s.capacity.Remove(r.Member, s.capacity.Shard(d.Shard))
	}
}

const (
	zonesReason   = "several of the shard's replicas share a zone"
	spaceReason   = "the old member is short of disk space"
	learnerReason = "the learner needs it before its promotion"
	countsReason  = "the members have uneven numbers of replicas"
)

func (s *ShardPlan) repairs() bool { return clusterstate.OrDefault(s.view.Settings.Repair, true) }

func (s *ShardPlan) balances() bool {
	return clusterstate.OrDefault(s.view.Settings.BalanceReplicas, true)
}

// idle reports whether no operation holds a shard.
func (s *ShardPlan) idle(d *kvdpb.Descriptor) bool {
	return clusterstate.Doing(s.view.Map, d) == "" && !s.occupied[d.Shard]
}

// absorb counts the merge of a shard into its left neighbor as finished: the shard's replicas no
// longer add to their members' replica counts. Call it at most once per shard.
func (s *ShardPlan) absorb(shard uint64) {
	d := s.view.Map.ByID(shard)
	if d == nil {
		return
	}
	s.absorbed = append(s.absorbed, d)
	replaced := d.Changing().GetReplaces()
	for _, r := range d.Replicas {
		if (!r.Leaving || r.Rebuild) && r.Replica != replaced {
			s.stateOf(r.Member).replicas--
		}
	}
	s.sortReceivers()
}

// finishMerges counts the moves that the merges have yet to start as finished, so that no move for
// disk space is undone when they are. Call it only after the merges and the repairs have had their
// turn, because it sets aside the space that they use.
func (s *ShardPlan) finishMerges() {
	live := s.view.Map.Live()
	for _, right := range s.absorbed {
		i := slices.Index(live, right)
		if i <= 0 {
			continue
		}
		left, item, replaced := live[i-1], s.capacity.Shard(right.Shard), right.Changing().GetReplaces()
		for _, r := range right.Replicas {
			if left.ReplicaOn(r.Member) == nil && !r.Leaving && r.Replica != replaced {
				s.capacity.Remove(r.Member, item)
			}
		}
		for _, r := range left.Replicas {
			if right.ReplicaOn(r.Member) == nil {
				s.capacity.Add(r.Member, item)
			}
		}
	}
	s.absorbed = nil
}

// Fits reports whether a member has the space for a copy of a shard. known is false if the member
// has not reported its space.
func (s *ShardPlan) Fits(d *kvdpb.Descriptor, member uint64) (fits, known bool) {
	return s.fits(d, s.stateOf(member)), !s.measure() || s.capacity.Measured(member)
}

// moveToMerge adds the move of an absorbed shard's replica to the plan, and returns its command.
func (s *ShardPlan) moveToMerge(d *kvdpb.Descriptor, from, to uint64) *kvdpb.PlacementCommand {
	s.stateOf(from).replicas++ // an absorbed shard counts on neither member
	s.stateOf(to).replicas--
	s.add(d, s.stateOf(to), d.ReplicaOn(from), "a merge needs both shards on the same members")
	return s.commands[len(s.commands)-1]
}

// NextMergeMove chooses the next replica of the right shard to move to a member of the left shard.
// It picks the move that leaves the fewest replicas in the same zone. from is 0 if no replica has
// to leave, and to is 0 if no member lacks one.
func NextMergeMove(v *clusterstate.View, left, right *kvdpb.Descriptor) (from, to uint64) {
	givers, takers := unmatchedMembers(right, left), unmatchedMembers(left, right)
	if len(givers) > 0 {
		from = givers[0]
	}
	if len(takers) > 0 {
		to = takers[0]
	}
	// added returns by how much a move increases the number of replica pairs that share a zone.
	added := func(from, to uint64) int {
		if v.Zone(from) == v.Zone(to) {
			return 0
		}
		return v.Neighbours(right, to) - v.Neighbours(right, from)
	}
	for _, giver := range givers {
		for _, taker := range takers {
			if added(giver, taker) < added(from, to) {
				from, to = giver, taker
			}
		}
	}
	return from, to
}

// unmatchedMembers returns the members that have a replica of a, but no replica of b with the same
// voting status.
func unmatchedMembers(a, b *kvdpb.Descriptor) (members []uint64) {
	for _, r := range a.Replicas {
		if other := b.ReplicaOn(r.Member); other == nil || other.NonVoting != r.NonVoting {
			members = append(members, r.Member)
		}
	}
	return members
}
