package forcenew

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Plan is the recovery of the host cluster and its tenants.
type Plan struct {
	// Summary is the part of the plan that the operator sees.
	Summary  *kvdpb.RecoveryPlan
	clusters []*clusterPlan
	inputs
	// skipped names the tenants that a forced recovery leaves as they are.
	skipped []string
}

// inputs determines a plan.
type inputs struct {
	surveys []*kvdpb.SurveyResponse
	isLost  func(*kvdpb.Member) bool
	// bump is clusterstate.Recovery.Bump.
	bump func(reserved int64) int64
	// forced means that the data may be a copy of a cluster that has continued elsewhere. Each
	// cluster then gets a new incarnation ID and a raised revision, even if nothing seems lost.
	forced bool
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
	// lost lists the IDs of the other members.
	lost []uint64
	// record is a tenant's new record. The host cluster has all of them in tenants, and those to
	// delete in drop.
	record        *kvdpb.Tenant
	tenants, drop []*kvdpb.Tenant
	groups        map[uint64]*group
	pieces        []*piece
	summary       *kvdpb.RecoveredCluster
	// audited is set once all undecided commits have their decisions. reverted lists the revisions
	// whose changes are reverted.
	audited  bool
	reverted []*kvdpb.RevisionSpan
	// unreadable is set if the audit has failed to read a replica, so that all must be verified.
	unreadable bool
	// reshaped is set if commits are unchecked because a replica has missed a split or merge.
	reshaped bool
	// next is the new cluster state, which continues after revision unless that is 0.
	next     *kvdpb.PlacementState
	revision int64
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

// NewPlan plans the recovery from the loss of some hosts, given the surveys of all other hosts. The
// plan must be completed with [Plan.Audit] before it is carried out.
func NewPlan(surveys []*kvdpb.SurveyResponse, isLost func(*kvdpb.Member) bool) (*Plan, error) {
	return inputs{surveys: surveys, isLost: isLost, bump: backup.BumpFor}.plan()
}

func (in inputs) plan() (*Plan, error) {
	found := map[uint32][]*survivor{}
	for _, s := range in.surveys {
		for _, c := range s.Clusters {
			found[c.Number] = append(found[c.Number], &survivor{c, s.Member})
		}
	}
	hosts := newClusterPlan(groups.HostCluster, found[groups.HostCluster])
	if hosts == nil {
		return nil, errors.New("no surviving member has received the cluster's state: restore a snapshot or a backup")
	}
	p := &Plan{Summary: &kvdpb.RecoveryPlan{}, clusters: []*clusterPlan{hosts}, inputs: in}
	var silent []*kvdpb.Member
	for _, m := range peersOf(hosts.old) {
		brief := &kvdpb.Member{Id: m.Id, Name: m.Name, PeerUrls: m.PeerUrls}
		switch {
		case hosts.members[m.Id] != nil:
			p.Summary.Survivors = append(p.Summary.Survivors, brief)
		case in.isLost(m):
			p.Summary.Lost = append(p.Summary.Lost, brief)
		default:
			silent = append(silent, brief)
		}
	}
	if len(silent) > 0 {
		return nil, &UnaccountedError{silent}
	}
	for _, m := range p.Summary.Survivors {
		if hosts.members[m.Id].Restored != hosts.leader.Restored {
			return nil, fmt.Errorf("only some members have the file %s: create it in all data directories, and restart those members", RestoredFile)
		}
	}
	p.Summary.Clusters = append(p.Summary.Clusters, hosts.summary)
	for _, t := range hosts.old.Tenants {
		p.addTenant(t, hosts, found[t.Number])
	}
	return p, p.rebuild()
}

// addTenant plans the recovery of a tenant, if it has lost a member, and gives hosts its new
// record.
func (p *Plan) addTenant(t *kvdpb.Tenant, hosts *clusterPlan, found []*survivor) {
	next := clusterstate.NextVersion(t)
	affected := p.forced || hosts.leader.Restored
	for _, tenantMember := range clusterstate.TenantMembers(next) {
		if hosts.members[tenantMember.Host] == nil {
			tenantMember.State, affected = kvdpb.Seat_GONE, true
		}
	}
	c := newClusterPlan(t.Number, slices.DeleteFunc(found, func(s *survivor) bool {
		member, _ := clusterstate.TenantMemberOn(next, s.host)
		return member != s.Member
	}))
	deleted := t.State == kvdpb.Tenant_DELETED
	switch {
	case !affected && (c == nil || len(c.members) == len(peersOf(c.old))):
		next = t
	case t.State == kvdpb.Tenant_RESTORING: // the tenants' scheduler cancels the restore
	case p.forced && (c == nil || c.count(kvdpb.RecoveredRange_EMPTY) > 0):
		next, p.skipped = t, append(p.skipped, t.Name)
	case c == nil:
		p.Summary.Clusters = append(p.Summary.Clusters, &kvdpb.RecoveredCluster{Tenant: t.Name, Deleted: deleted, Removed: true})
		hosts.drop = append(hosts.drop, next)
	default:
		c.summary.Tenant, c.summary.Deleted, c.record = t.Name, deleted, next
		p.clusters, p.Summary.Clusters = append(p.clusters, c), append(p.Summary.Clusters, c.summary)
		for member, tenantMember := range clusterstate.TenantMembers(next) {
			if c.members[member] == nil && (tenantMember.Replica != 0 || slices.Contains(c.lost, member)) {
				tenantMember.State, c.lost = kvdpb.Seat_GONE, append(c.lost, member)
			}
		}
	}
	hosts.tenants = append(hosts.tenants, next)
}

// newClusterPlan finds out what is left of a cluster. It returns nil if no member has its state.
func newClusterPlan(number uint32, found []*survivor) *clusterPlan {
	var replicas []*replica
	for _, s := range found {
		replicas = append(replicas, &replica{s.Placement, s.Member, s.host, s.State.GetInitialized(), s.Restored})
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
			shards[r.Shard] = append(shards[r.Shard], &replica{r, s.Member, s.host, r.Range != nil, s.Restored})
		}
	}
	if c.leader == nil {
		return nil
	}
	for _, m := range peersOf(c.old) {
		if c.members[m.Id] == nil {
			c.lost = append(c.lost, m.Id)
		}
	}
	for id, replicas := range shards {
		c.groups[id] = newGroup(replicas)
	}
	c.divide()
	return c
}

func (c *clusterPlan) count(outcome kvdpb.RecoveredRange_Outcome) (n int) {
	for _, p := range c.pieces {
		if p.Outcome == outcome {
			n++
		}
	}
	return n
}

// lossy reports whether the cluster may have lost an acknowledged change.
func (c *clusterPlan) lossy() bool {
	return !c.summary.StateIntact || c.count(kvdpb.RecoveredRange_INTACT) < len(c.pieces)
}

// Needed reports whether any Raft group has lost its quorum.
func (p *Plan) Needed() bool {
	return len(p.clusters) < len(p.Summary.Clusters) || slices.ContainsFunc(p.clusters, (*clusterPlan).lossy)
}

// rebuild computes the new cluster states. The tenants come first, because they change their
// records in the host cluster's state.
func (p *Plan) rebuild() error {
	for _, c := range slices.Backward(p.clusters) {
		if err := c.rebuild(p.inputs); err != nil {
			return c.wrap(err)
		}
	}
	return nil
}

func (c *clusterPlan) wrap(err error) error {
	if c.record == nil {
		return err
	}
	return fmt.Errorf("tenant %s: %w", c.record.Name, err)
}

func (c *clusterPlan) rebuild(in inputs) (err error) {
	r := &clusterstate.Recovery{
		Lost: c.lost, Leader: c.leader.Member, Tenants: c.tenants, Drop: c.drop,
		Lossy: c.lossy() || in.forced && len(c.lost) > 0, StateIntact: c.summary.StateIntact, Now: time.Now(),
	}
	if r.Lossy || in.forced {
		r.Bump = in.bump
	}
	if in.forced {
		r.Incarnation = 1 + rand.Uint64N(math.MaxUint64)
	}
	for _, s := range c.members {
		for _, id := range slices.Concat(s.Placement.Voters, s.Placement.NonVoting, s.Placement.Removed) {
			r.NextReplica = max(r.NextReplica, id+1)
		}
	}
	c.describe(r)
	if c.next, c.revision, err = r.Apply(c.old); err != nil {
		return err
	}
	c.summary.AbandonsStandby = r.Lossy && c.old.Standby != nil
	if r.Bump != nil {
		c.summary.Revision = c.revision
	}
	for _, m := range c.old.Departing {
		if c.record == nil || !slices.ContainsFunc(c.next.Members, func(n *kvdpb.Member) bool { return n.Id == m.Id }) {
			continue
		}
		if tenantMember := clusterstate.TenantMemberOf(c.record, m.Id); tenantMember != nil {
			tenantMember.State = kvdpb.Seat_SEATED
		}
	}
	return nil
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
			follows := c.number == groups.HostCluster && host == coordinator || c.number != groups.HostCluster && s == c.leader
			if follows && (len(p.Summary.Lost) > 0 || c.lossy()) {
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
		if p.Source != s.host {
			continue
		}
		r := p.rebuild()
		if c.audited {
			// Even a shard that reverts nothing continues there. Otherwise the next audit would
			// find that it lacks the commits that this one has reverted.
			r.Revision = c.revision
		}
		o.Rebuilds = append(o.Rebuilds, r)
	}
	for _, r := range s.Shards {
		held := cmp.Or(r.Range, c.described[r.Shard])
		if held != nil && !slices.ContainsFunc(c.next.Shards, func(d *kvdpb.Descriptor) bool { return d.Shard == r.Shard }) {
			keys := &kvdpb.KeySpan{Start: held.Start, End: cmp.Or(r.Child, held).End}
			o.Keep = append(o.Keep, &kvdpb.KeptStore{Shard: r.Shard, Replica: r.Replica, Keys: keys, Reverted: union(r.Reverted, c.reverted)})
		}
	}
	return o
}

func (p *piece) rebuild() *kvdpb.ShardRebuild {
	r := p.group.best
	return &kvdpb.ShardRebuild{Shard: r.Shard, Replica: r.Replica, Last: r.Last, Into: p.shard, Decisions: p.decisions, Revert: p.revert}
}

func (c *clusterPlan) followup(lost []*kvdpb.Member) *kvdpb.RecoveryFollowup {
	var parts []string
	for outcome, text := range []string{" intact", " that may lack writes", " empty"} {
		if n := c.count(kvdpb.RecoveredRange_Outcome(outcome)); n > 0 {
			parts = append(parts, fmt.Sprint(n, text))
		}
	}
	reason := "key ranges: " + strings.Join(parts, ", ")
	if n := c.summary.Reverted.GetCount(); n > 0 {
		reason += fmt.Sprintf("; keys reverted because of partial transactions: %d", n)
	} else if c.summary.Choice == kvdpb.PartialChoice_PARTIAL_KEEP {
		reason += "; partial transactions may have been kept"
	}
	return &kvdpb.RecoveryFollowup{
		Message: "recovered from the loss of " + cmp.Or(Names(lost, ", "), "recent writes"), Reason: reason,
		CheckLeases: c.count(kvdpb.RecoveredRange_INTACT) < len(c.pieces) && c.next.Standby == nil,
	}
}
