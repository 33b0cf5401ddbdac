package health

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/feature/migrate"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

const (
	// maxOperations limits the operations listed in a status, and maxShards the shards per problem.
	maxOperations = 100
	maxShards     = 100
)

// describe builds the status response from the gathered reports. The advice comes last, because it
// depends on the capacity.
func (c *Condition) describe(g *gathered, busiest int, addCapacity capacityDescriber) *kvdpb.StatusResponse {
	v := c.cfg.Placement.View()
	out := &kvdpb.StatusResponse{
		ClusterId: v.ClusterID, Incarnation: v.Incarnation, MemberId: c.cfg.Member, LeaderMemberId: c.cfg.Placement.SequencerMember(),
		Level: uint32(g.levels.Level), HeldBack: g.levels.HeldBack, Alarms: v.Alarms, StandbyFor: migrate.SourceName(v), HistoryFrom: historyFrom(v),
		Tenant: c.cfg.Tenant(),
	}
	to := textutil.CommandTarget(out.Tenant)
	up := map[uint64]bool{}
	for _, m := range slices.Concat(v.Members, v.Departing) {
		up[m.Id] = c.cfg.Alive(m.Id) // a removed member serves its replicas until they have moved
	}
	out.Voters, out.VotersUp = countVoters(v, g.safety, up)
	n := names{slices.Concat(v.Members, v.Departing)}
	k := count(g.shards, up, v.WantedReplicas(), n.of)
	k.shortage, k.loss = g.safety.Shortage(), c.quorumLoss(v, g.safety.Groups, up)
	faults := g.safety.Faults(to)
	k.hung = hungInLostGroups(g.safety.Groups, faults, n.of)
	costs := g.safety.Costs()
	var zoneRisk risk
	out.Zones, zoneRisk = zones(g.safety)
	var voters layout
	out.FaultTolerance, voters = tolerance(g.safety)
	out.Groups = uint32(len(g.safety.Groups))
	out.Shards, out.Operations = k.counts, k.operations
	for _, m := range n.members {
		s := &kvdpb.MemberStatus{
			MemberId: m.Id, Name: m.Name, Learner: m.Learner, Up: up[m.Id], Seconds: unknownSeconds,
			Report: g.reports[m.Id], NoReport: g.silent[m.Id], Replicas: k.replicas[m.Id], Owned: k.owned[m.Id],
		}
		if c := costs[m.Id]; c != nil {
			s.StopCosts, s.LossCosts = c.Stalled, c.Lost
			if c.Needed {
				k.needed[m.Id] = g.safety.WayOut(m.Id)
			}
		}
		if s.Up && s.Report != nil {
			s.Seconds = s.Report.UptimeSeconds
		}
		if !s.Up {
			s.Seconds = absent(g.reports, m.Id)
		}
		for _, l := range g.levels.Members {
			if l.Member.Id == m.Id {
				s.Version = l.Version
			}
		}
		if !v.Departs(m.Id) {
			out.Members = append(out.Members, s)
			continue
		}
		out.Removals = append(out.Removals, &kvdpb.MemberRemoval{
			MemberId: m.Id, Name: m.Name, Replicas: s.Replicas, Tenants: uint32(v.TenantMembersOn(m.Id)), Down: !s.Up, Status: s,
		})
	}
	if leader := g.reports[out.LeaderMemberId]; leader != nil {
		out.Decisions, out.Bottlenecks = leader.Decisions, leader.Bottlenecks
	}
	out.BusiestShards = busiestShards(g.shards, busiest, n.of)
	out.BusiestPrefixes, out.BusiestClients = busiestOf(g.reports, busiest)
	out.Warnings = uncheckedShards(out)
	standby := migrate.DescribeStandby(out, v, g.reports[out.LeaderMemberId].GetStandby())
	if addCapacity != nil {
		k.limits = addCapacity(out)
	}
	k.repairOff = !clusterstate.OrDefault(v.Settings.Repair, true)
	if out.Zones != nil {
		out.Zones.Advice, out.Zones.Command = zoneRisk.advice(v, to, k.limits)
	}
	out.FaultTolerance.Advice, out.FaultTolerance.Command = voters.advice(to, k.limits)
	out.Problems = withImpairments(findProblems(out, k, n.of), g.safety.Impairments())
	out.Problems = withFaults(out.Problems, faults)
	if c.cfg.AwaitsRecovery {
		out.Problems = withRecoverySignal(out, n.of(out.MemberId))
	}
	if c.cfg.Excluded() { // the other problems follow from an outdated state
		out.Problems = []*kvdpb.Problem{{
			Kind: kvdpb.Problem_NO_LEADER, MemberId: out.MemberId,
			What:   n.of(out.MemberId) + " was removed from the cluster, so this status is outdated",
			Advice: "use another endpoint; this member exits once its replicas have been replaced",
		}}
	}
	if standby != nil {
		out.Problems = append(out.Problems, standby)
	}
	migrate.DescribeRollback(out, v, to)
	return out
}

// countVoters counts the voters of the placement group, and those that are up. They include the
// members that the cluster state has chosen, and the extra voters that repair has added. A removed
// member keeps its vote while shards depend on it. If it is down, only Raft's own voters show
// whether there is a quorum.
func countVoters(v *clusterstate.View, p *safety.Picture, up map[uint64]bool) (voters, votersUp uint32) {
	inRaft := map[uint64]bool{}
	for _, g := range p.Groups {
		if g.ID == placement.Shard && g.Tenant == "" {
			for _, voter := range g.Voters {
				inRaft[voter.Member] = !voter.Moving
			}
		}
	}
	onlyRaft := slices.ContainsFunc(v.Departing, func(m *kvdpb.Member) bool { return inRaft[m.Id] && !up[m.Id] })
	members := v.Members
	if onlyRaft {
		members = slices.Concat(v.Members, v.Departing)
	}
	for _, m := range members {
		if inRaft[m.Id] || m.Votes && !onlyRaft {
			voters++
			if up[m.Id] {
				votersUp++
			}
		}
	}
	return voters, votersUp
}

// hungInLostGroups names the members with a hung disk that vote in a group without quorum. Such a
// member is connected, so counting the members that are up does not reveal the loss.
func hungInLostGroups(groups []safety.Group, faults []*kvdpb.Problem, name func(uint64) string) (hung []string) {
	for _, f := range faults {
		if f.Kind == kvdpb.Problem_DISK_SLOW && slices.ContainsFunc(safety.Judge(groups, safety.Of(f.MemberId)).Lost, func(g *safety.Group) bool {
			return lostQuorum(*g)
		}) {
			hung = append(hung, name(f.MemberId))
		}
	}
	slices.Sort(hung)
	return hung
}

// withImpairments appends the impairments to the problems. A full disk replaces the problems that
// are only its symptoms.
func withImpairments(problems, impairments []*kvdpb.Problem) []*kvdpb.Problem {
	for _, cause := range impairments {
		if cause.Kind == kvdpb.Problem_DISK_NEARLY_FULL {
			problems = slices.DeleteFunc(problems, func(p *kvdpb.Problem) bool {
				return p.MemberId == cause.MemberId && (p.Kind == cause.Kind || p.Kind == kvdpb.Problem_MEMBER_NOT_READY)
			})
		}
	}
	return append(problems, impairments...)
}

// withFaults adds the hung disks and failed routes to the problems. They come before the problems
// of lesser urgency, and a hung disk replaces the problems that are only its symptoms.
func withFaults(problems, faults []*kvdpb.Problem) []*kvdpb.Problem {
	// Without a leader every route fails, which says nothing about the members or their links.
	if slices.ContainsFunc(problems, func(p *kvdpb.Problem) bool {
		return p.Kind == kvdpb.Problem_NO_MAJORITY || p.Kind == kvdpb.Problem_NO_LEADER
	}) {
		faults = slices.DeleteFunc(slices.Clone(faults), func(p *kvdpb.Problem) bool { return p.Kind == kvdpb.Problem_ROUTE_FAILING })
	}
	symptoms := []kvdpb.Problem_Kind{kvdpb.Problem_DISK_SLOW, kvdpb.Problem_MEMBER_NOT_READY, kvdpb.Problem_MEMBER_SILENT}
	for _, cause := range faults {
		if cause.Kind == kvdpb.Problem_DISK_SLOW {
			problems = slices.DeleteFunc(problems, func(p *kvdpb.Problem) bool {
				return p.MemberId == cause.MemberId && slices.Contains(symptoms, p.Kind)
			})
		}
	}
	worse := []kvdpb.Problem_Kind{
		kvdpb.Problem_NO_MAJORITY, kvdpb.Problem_NO_LEADER, kvdpb.Problem_SHARDS_LOST, kvdpb.Problem_SHARDS_ELECTING, kvdpb.Problem_SHARDS_BLOCKED,
	}
	at := 0
	for at < len(problems) && slices.Contains(worse, problems[at].Kind) {
		at++
	}
	return slices.Insert(problems, at, faults...)
}

// names maps member IDs to display names.
type names struct{ members []*kvdpb.Member }

// of returns a member's name or, if it has none, its ID in hexadecimal like etcdctl.
func (n names) of(member uint64) string {
	for _, m := range n.members {
		if m.Id == member && m.Name != "" {
			return m.Name
		}
	}
	return fmt.Sprintf("%x", member)
}

// absent returns how many seconds member has been unreachable: the longest time in any member's
// report, or unknownSeconds if no report lists it.
func absent(reports map[uint64]*kvdpb.MemberReport, member uint64) int64 {
	longest := int64(unknownSeconds)
	for _, r := range reports {
		for _, a := range r.Absences {
			if a.MemberId == member {
				longest = max(longest, a.Seconds)
			}
		}
	}
	return longest
}

// busiestOf sums the members' traffic reports and returns the n busiest prefixes and clients.
func busiestOf(reports map[uint64]*kvdpb.MemberReport, n int) ([]*kvdpb.PrefixTraffic, []*kvdpb.ClientTraffic) {
	prefixes, clients := poll.Traffic{}, poll.Traffic{}
	for _, r := range reports {
		for _, p := range r.Prefixes {
			prefixes.Add(string(p.Prefix), p.Traffic)
		}
		for _, c := range r.Clients {
			clients.Add(c.Address, c.Traffic)
		}
	}
	var keys []*kvdpb.PrefixTraffic
	for _, name := range prefixes.Busiest(n) {
		keys = append(keys, &kvdpb.PrefixTraffic{Prefix: []byte(name), Traffic: prefixes[name]})
	}
	var who []*kvdpb.ClientTraffic
	for _, name := range clients.Busiest(n) {
		who = append(who, &kvdpb.ClientTraffic{Address: name, Traffic: clients[name]})
	}
	return keys, who
}

// historyFrom returns the oldest readable revision and its time.
func historyFrom(v *clusterstate.View) *kvdpb.HistoryMoment {
	from := &kvdpb.HistoryMoment{Revision: max(v.HistoryFloor(), clusterstate.FirstRevision)}
	if m, ok := v.Times().Of(from.Revision); ok && !v.Copied(from.Revision) {
		from.UnixMillis = m.UnixMillis
	}
	return from
}

const (
	// reportTimeout limits the request for one member's report.
	reportTimeout = time.Second
	// gatherTimeout limits the collection of all reports.
	gatherTimeout = 4 * time.Second
	// unknownSeconds stands for an unknown duration.
	unknownSeconds = -1
)

// gathered holds the data that one status request has collected from the members.
type gathered struct {
	reports map[uint64]*kvdpb.MemberReport
	// silent maps the ID of each member that sent no report to the reason why.
	silent map[uint64]string
	levels placement.Levels
	shards []router.ShardInfo
	safety *safety.Picture
}

// Status reports the cluster's health.
func (c *Condition) Status(ctx context.Context, req *kvdpb.StatusRequest) (*kvdpb.StatusResponse, error) {
	return c.status(ctx, &kvdpb.ReportRequest{Busiest: req.Busiest, ForOperator: true}, safety.Depth{Tenants: true, Routes: true}, nil)
}

// capacityDescriber adds the capacity to a status that has its members, zones and fault tolerance,
// but no advice yet.
type capacityDescriber = func(*kvdpb.StatusResponse) spaceLimits

// status omits the capacity if addCapacity is nil.
func (c *Condition) status(
	ctx context.Context, req *kvdpb.ReportRequest, depth safety.Depth, addCapacity capacityDescriber,
) (*kvdpb.StatusResponse, error) {
	if req.Busiest > maxBusiest {
		return nil, status.Errorf(codes.InvalidArgument, "kvd: cannot list the %d busiest entries: the maximum is %d",
			req.Busiest, maxBusiest)
	}
	g := c.gather(ctx, req, depth)
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}
	return c.describe(g, int(req.Busiest), addCapacity), nil
}

func (c *Condition) gather(ctx context.Context, req *kvdpb.ReportRequest, depth safety.Depth) *gathered {
	ctx, cancel := context.WithTimeout(ctx, gatherTimeout)
	defer cancel()
	g := &gathered{}
	timeout := timeutil.ScaleTimeout(reportTimeout, c.cfg.Election)
	var wg sync.WaitGroup
	wg.Go(func() { g.reports, g.silent = c.reports(ctx, req) })
	wg.Go(func() {
		limited, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		g.levels = c.cfg.Placement.Levels(limited)
	})
	wg.Go(func() {
		// Ignore the error: Shards fails until the cluster has its first shard map, and the status
		// then lists no shards.
		g.shards, _, _ = c.cfg.Shards(ctx)
		g.safety = c.cfg.Safety(ctx, g.shards, depth)
	})
	wg.Wait()
	return g
}

// reports queries all members, including those that are being removed. silent has the reason for
// each missing report.
func (c *Condition) reports(ctx context.Context, req *kvdpb.ReportRequest) (reports map[uint64]*kvdpb.MemberReport, silent map[uint64]string) {
	reports, silent = map[uint64]*kvdpb.MemberReport{}, map[uint64]string{}
	v, timeout := c.cfg.Placement.View(), timeutil.ScaleTimeout(reportTimeout, c.cfg.Election)
	received, missing := c.cfg.Reports.All(ctx, slices.Concat(v.Members, v.Departing), &kvdpb.SectionsRequest{Condition: req}, timeout)
	for member, r := range received {
		reports[member] = r.Condition
	}
	for _, m := range missing {
		silent[m.MemberId] = m.Why
	}
	return reports, silent
}
