package forcenew

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// skippedRevisions is added to the revision if the placement group has lost its quorum. The lost
// sequencer may have reserved revisions that no survivor knows of, but not this many. It is the
// number that etcd recommends for a restore.
const skippedRevisions = 1_000_000_000

// Plan is the recovery of the host cluster and its tenants. It is a pure function of the surveys.
type Plan struct {
	// Summary is the part of the plan that the operator sees.
	Summary  *kvdpb.RecoveryPlan
	clusters []*clusterPlan
}

// survivor is a host's member of one cluster.
type survivor struct {
	*kvdpb.ClusterSurvey
	host uint64
}

// clusterPlan is the recovery of the host cluster or of one tenant.
type clusterPlan struct {
	number uint32
	// members holds the surviving members by ID. leader has the best replica of the placement
	// group, whose state is old.
	members   map[uint64]*survivor
	leader    *survivor
	old       *kvdpb.PlacementState
	described map[uint64]*kvdpb.Descriptor
	groups    map[uint64]*group
	pieces    []*piece
	next      *kvdpb.PlacementState
	summary   *kvdpb.RecoveredCluster
}

// UnaccountedError lists the members that have neither responded nor been declared lost.
type UnaccountedError struct{ Members []*kvdpb.Member }

func (e *UnaccountedError) Error() string { return "no response from " + Names(e.Members, ", ") }

// Names joins the names of members. It uses the ID of a member that has no printable name.
func Names(members []*kvdpb.Member, separator string) string {
	var names []string
	for _, m := range members {
		name := m.Name
		if name == "" || textutil.OneLine(name) != name {
			name = fmt.Sprintf("%x", m.Id) // unlike an escaped name, it works as an argument
		}
		names = append(names, name)
	}
	return strings.Join(names, separator)
}

func peersOf(s *kvdpb.PlacementState) []*kvdpb.Member { return slices.Concat(s.Members, s.Departing) }

// NewPlan plans the recovery from the loss of some hosts, given the surveys of all other hosts.
func NewPlan(surveys []*kvdpb.SurveyResponse, isLost func(*kvdpb.Member) bool) (*Plan, error) {
	found := map[uint32][]*survivor{}
	for _, s := range surveys {
		for _, c := range s.Clusters {
			found[c.Number] = append(found[c.Number], &survivor{c, s.Member})
		}
	}
	hosts := newClusterPlan(groups.HostCluster, found[groups.HostCluster])
	if hosts == nil {
		return nil, errors.New("no surviving member has received the cluster's state: restore a snapshot or a backup")
	}
	p := &Plan{Summary: &kvdpb.RecoveryPlan{}, clusters: []*clusterPlan{hosts}}
	var silent []*kvdpb.Member
	for _, m := range peersOf(hosts.old) {
		brief := &kvdpb.Member{Id: m.Id, Name: m.Name, PeerUrls: m.PeerUrls}
		switch {
		case hosts.members[m.Id] != nil:
			p.Summary.Survivors = append(p.Summary.Survivors, brief)
		case isLost(m):
			p.Summary.Lost = append(p.Summary.Lost, brief)
		default:
			silent = append(silent, brief)
		}
	}
	if len(silent) > 0 {
		return nil, &UnaccountedError{silent}
	}
	p.Summary.Clusters = append(p.Summary.Clusters, hosts.summary)
	var records, drop []*kvdpb.Tenant
	for _, t := range hosts.old.Tenants {
		next, removed, err := p.addTenant(t, hosts, found[t.Number])
		if err != nil {
			return nil, fmt.Errorf("tenant %s: %w", t.Name, err)
		}
		records = append(records, next)
		if removed {
			drop = append(drop, next)
		}
	}
	return p, hosts.rebuild(records, drop)
}

// addTenant plans the recovery of a tenant, if it has lost a member, and returns its new record.
func (p *Plan) addTenant(t *kvdpb.Tenant, hosts *clusterPlan, found []*survivor) (next *kvdpb.Tenant, removed bool, err error) {
	next = clusterstate.NextVersion(t)
	affected := false
	for _, tenantMember := range clusterstate.TenantMembers(next) {
		if hosts.members[tenantMember.Host] == nil {
			tenantMember.State, affected = kvdpb.Seat_GONE, true
		}
	}
	c := newClusterPlan(t.Number, slices.DeleteFunc(found, func(s *survivor) bool {
		member, _ := clusterstate.TenantMemberOn(next, s.host)
		return member != s.Member
	}))
	switch {
	case !affected && (c == nil || len(c.members) == len(peersOf(c.old))):
		return t, false, nil
	case t.State == kvdpb.Tenant_RESTORING:
		return next, false, nil // the tenants' scheduler cancels the restore
	case c == nil:
		p.Summary.Clusters = append(p.Summary.Clusters, &kvdpb.RecoveredCluster{Tenant: t.Name, Removed: true})
		return next, true, nil
	}
	c.summary.Tenant = t.Name
	p.clusters, p.Summary.Clusters = append(p.clusters, c), append(p.Summary.Clusters, c.summary)
	if err := c.rebuild(nil, nil); err != nil {
		return nil, false, err
	}
	for member, tenantMember := range clusterstate.TenantMembers(next) {
		is := func(m *kvdpb.Member) bool { return m.Id == member }
		switch {
		case c.members[member] == nil && (tenantMember.Replica != 0 || slices.ContainsFunc(peersOf(c.old), is)):
			tenantMember.State = kvdpb.Seat_GONE
			c.next.Removed = append(c.next.Removed, member)
		case slices.ContainsFunc(c.old.Departing, is) && slices.ContainsFunc(c.next.Members, is):
			tenantMember.State = kvdpb.Seat_SEATED
		}
	}
	return next, false, nil
}

// newClusterPlan finds out what is left of a cluster. It returns nil if no member has its state.
func newClusterPlan(number uint32, found []*survivor) *clusterPlan {
	var replicas []*replica
	for _, s := range found {
		replicas = append(replicas, &replica{s.Placement, s.Member, s.host, s.State.GetInitialized()})
	}
	state := newGroup(replicas)
	if state.best == nil {
		return nil
	}
	c := &clusterPlan{
		number: number, members: map[uint64]*survivor{}, described: map[uint64]*kvdpb.Descriptor{}, groups: map[uint64]*group{},
		summary: &kvdpb.RecoveredCluster{StateIntact: state.quorum},
	}
	c.old = found[slices.Index(replicas, state.best)].State
	c.summary.BackupTarget = c.old.Settings.GetBackupTarget()
	for _, d := range c.old.Shards {
		c.described[d.Shard] = d
	}
	shards := map[uint64][]*replica{}
	for _, s := range found {
		if !slices.ContainsFunc(peersOf(c.old), func(m *kvdpb.Member) bool { return m.Id == s.Member && m.Replica == s.Placement.Replica }) {
			continue // the member was removed
		}
		c.members[s.Member] = s
		if c.leader == nil || s.Member == state.best.member {
			c.leader = s
		}
		for _, r := range s.Shards {
			if r.Problem == "" && clusterstate.Corrupt(c.old.Alarms, r.Shard, s.Member) {
				r = proto.CloneOf(r)
				r.Problem = "it has diverged"
			}
			shards[r.Shard] = append(shards[r.Shard], &replica{r, s.Member, s.host, r.Range != nil})
		}
	}
	if c.leader == nil {
		return nil
	}
	for id, replicas := range shards {
		c.groups[id] = newGroup(replicas)
	}
	c.divide()
	return c
}

// lossy reports whether the cluster may have lost an acknowledged change.
func (c *clusterPlan) lossy() bool {
	return !c.summary.StateIntact || slices.ContainsFunc(c.pieces, func(p *piece) bool { return p.Outcome != kvdpb.RecoveredRange_INTACT })
}

// Needed reports whether any Raft group has lost its quorum.
func (p *Plan) Needed() bool {
	return len(p.clusters) < len(p.Summary.Clusters) || slices.ContainsFunc(p.clusters, (*clusterPlan).lossy)
}

// rebuild computes the new cluster state. tenants and drop are set only for the host cluster.
func (c *clusterPlan) rebuild(tenants, drop []*kvdpb.Tenant) (err error) {
	next := proto.CloneOf(c.old)
	next.Tenants, next.Released = tenants, nil
	c.describe(next)
	c.removeLost(next)
	if c.lossy() {
		c.skipRevisions(next)
	}
	c.next, err = clusterstate.Recovered(next, drop, c.lossy())
	return err
}

// removeLost removes the members that have not survived. Learners and departing members become
// ordinary members if the cluster now depends on them.
func (c *clusterPlan) removeLost(next *kvdpb.PlacementState) {
	needed := map[uint64]bool{}
	for _, p := range c.pieces {
		if p.offer == nil || p.Source != 0 {
			needed[p.shard.Replicas[0].Member] = true
		}
	}
	if !slices.ContainsFunc(next.Members, func(m *kvdpb.Member) bool { return c.members[m.Id] != nil && m.Votes && !m.Learner }) {
		needed[c.leader.Member] = true
	}
	all, staying := peersOf(next), len(next.Members)
	next.Members, next.Departing = nil, nil
	for i, m := range all {
		next.NextReplica = max(next.NextReplica, m.Replica+1)
		s := c.members[m.Id]
		switch {
		case s == nil:
			next.Removed = append(next.Removed, m.Id)
			continue
		case needed[m.Id]:
			m.Learner, m.Promoting, m.Unlisted, m.AwaitsSpace, m.Votes = false, false, false, false, m.Votes || s == c.leader
			next.Members = append(next.Members, m)
		case i < staying:
			next.Members = append(next.Members, m)
		default:
			next.Departing = append(next.Departing, m)
		}
		r := s.Placement
		for _, id := range slices.Concat(r.Voters, r.NonVoting, r.Removed) {
			next.NextReplica = max(next.NextReplica, id+1)
		}
	}
	next.Alarms = slices.DeleteFunc(next.Alarms, func(a *kvdpb.Alarm) bool { return slices.Contains(next.Removed, a.Member) })
}

// skipRevisions continues the cluster above every revision that a client may have seen, and
// compacts it there. A watch that resumes then fails, so its client lists the keys again. The
// history below the compaction revision is retained as usual, so an undo remains possible.
func (c *clusterPlan) skipRevisions(next *kvdpb.PlacementState) {
	newest, floor := next.WindowEnd, next.HistoryFloor
	for _, g := range c.groups {
		for _, r := range g.replicas {
			newest, floor = max(newest, r.HighestRevision+1, r.CompactRevision+1), max(floor, r.CompactRevision)
		}
	}
	if !c.summary.StateIntact {
		// Clients cache the range map by its version, and merges are numbered by it.
		next.Version += skippedRevisions
	}
	if next.Standby != nil { // its revisions are those of its source
		next.Standby.Incomplete, c.summary.AbandonsStandby = true, true
		return
	}
	if !c.summary.StateIntact {
		newest += skippedRevisions
	}
	next.WindowEnd, next.CompactRevision, c.summary.Revision = newest+1, newest, newest
	if version.Level(next.Level) >= version.Level3 {
		next.HistoryFloor = floor
	}
}

// Order returns a host's part of the plan. coordinator is the host that follows up on the host
// cluster.
func (p *Plan) Order(host, coordinator uint64) (orders []*kvdpb.ClusterOrder) {
	for _, c := range p.clusters {
		for _, s := range c.members {
			if s.host != host {
				continue
			}
			o := c.order(s)
			if c.number == groups.HostCluster && host == coordinator || c.number != groups.HostCluster && s == c.leader {
				o.Followup = c.followup(p.Summary.Lost)
			}
			orders = append(orders, o)
		}
	}
	return orders
}

func (c *clusterPlan) order(s *survivor) *kvdpb.ClusterOrder {
	o := &kvdpb.ClusterOrder{
		Number: c.number, Member: s.Member, State: c.next, Replica: s.Placement.Replica,
		Voters: map[uint64]uint64{}, NonVoting: map[uint64]uint64{},
	}
	for _, m := range peersOf(c.next) {
		other := c.members[m.Id]
		r := other.Placement
		o.Index, o.Term = max(o.Index, r.Last+1), max(o.Term, r.CurrentTerm+1)
		// Raft cannot demote a replica that was started as a voter.
		if m.Votes || r.Last > 0 && !slices.Contains(r.NonVoting, r.Replica) {
			o.Voters[r.Replica] = other.host
		} else {
			o.NonVoting[r.Replica] = other.host
		}
	}
	for _, p := range c.pieces {
		if p.Source == s.host {
			r := p.group.best
			o.Rebuilds = append(o.Rebuilds, &kvdpb.ShardRebuild{Shard: r.Shard, Replica: r.Replica, Last: r.Last, Into: p.shard})
		}
	}
	return o
}

func (c *clusterPlan) followup(lost []*kvdpb.Member) *kvdpb.RecoveryFollowup {
	count := map[kvdpb.RecoveredRange_Outcome]int{}
	for _, p := range c.pieces {
		count[p.Outcome]++
	}
	var parts []string
	for _, outcome := range slices.Sorted(maps.Keys(count)) {
		parts = append(parts, fmt.Sprint(count[outcome], [...]string{" intact", " that may lack writes", " empty"}[outcome]))
	}
	return &kvdpb.RecoveryFollowup{
		Message: "recovered from the loss of " + Names(lost, ", "), Reason: "key ranges: " + strings.Join(parts, ", "),
		CheckLeases: count[kvdpb.RecoveredRange_INTACT] < len(c.pieces) && c.next.Standby == nil,
	}
}
