package health

import (
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func setReplicasCommand(n int) string {
	return textutil.HostCluster.Command("cluster settings set replicas %d", n)
}

// tolerance computes how many more members can fail before writes stop. A low number is not
// reported as a problem, because the operator may have chosen it.
func tolerance(p *safety.Picture) (*kvdpb.FaultTolerance, layout) {
	out := &kvdpb.FaultTolerance{Failures: math.MaxUint32}
	l, own := layout{view: p.View, cluster: math.MaxInt, tenants: math.MaxInt}, 0
	for _, g := range p.Groups {
		if strings.HasSuffix(g.Tenant, tenantspec.DeletedSuffix) {
			continue // a soft-deleted tenant (every restore leaves one) has no clients
		}
		n := spareVoters(g)
		if g.Tenant == "" {
			own++
			out.Failures, l.cluster = min(out.Failures, n), min(l.cluster, len(g.Voters))
			continue
		}
		l.tenants = min(l.tenants, len(g.Voters))
		if out.TenantFailures == nil || n < *out.TenantFailures {
			out.TenantFailures = &n
		}
	}
	if own < 2 { // only the placement group was counted, so the shards could not be listed
		out.Failures = 0
	}
	for _, m := range p.View.Members {
		if !m.Learner && m.Name != "" {
			l.members++
			if m.Votes {
				l.voters++
			}
		}
	}
	out.EtcdFailures = uint32(replication.Tolerates(l.members))
	l.lostQuorum = slices.ContainsFunc(p.Groups, lostQuorum)
	return out, l
}

// lostQuorum reports whether at least half of the voters of one of the cluster's own groups are
// absent.
func lostQuorum(g safety.Group) bool {
	absent := safety.Members{}
	for _, v := range g.Voters {
		if v.State == safety.Absent {
			absent[v.Member] = true
		}
	}
	return g.Tenant == "" && len(safety.Judge([]safety.Group{g}, absent).Lost) > 0
}

// spareVoters returns how many members can fail before a Raft group stops accepting writes. It
// assumes the worst case: every member that fails is a healthy, up-to-date voter of the group.
func spareVoters(g safety.Group) (n uint32) {
	healthy := slices.DeleteFunc(slices.Clone(g.Voters), func(v safety.Voter) bool { return v.State != safety.Current || v.Moving })
	for int(n) < len(healthy) && survivesAny(g, n+1, healthy, safety.Members{}) {
		n++
	}
	return n
}

// survivesAny reports whether a group accepts writes without the members in gone and any n of the
// candidates. With a broken link, it matters which of them fail.
func survivesAny(g safety.Group, n uint32, candidates []safety.Voter, gone safety.Members) bool {
	if n == 0 {
		return len(safety.Judge([]safety.Group{g}, gone).Stalled) == 0
	}
	for i, v := range candidates {
		gone[v.Member] = true
		survives := survivesAny(g, n-1, candidates[i+1:], gone)
		delete(gone, v.Member)
		if !survives {
			return false
		}
	}
	return true
}

// layout holds the numbers of members and voters of a cluster. These numbers determine the highest
// fault tolerance that the cluster can have, even with all members up.
type layout struct {
	view *clusterstate.View
	// members counts the members that would vote in etcd: those that have a name and are not
	// learners. voters counts how many of these members vote in kvd's placement group.
	members, voters int
	// cluster is the number of voters in the cluster's smallest Raft group. tenants is the same for
	// the smallest Raft group of any tenant.
	cluster, tenants int
	// lostQuorum is set if one of the cluster's own groups has lost quorum.
	lostQuorum bool
}

// advice returns what the operator should do next to reach the fault tolerance of an etcd cluster
// of the same size. It ignores members that are down, because those are reported as problems.
func (l layout) advice(to textutil.CommandTarget, limits spaceLimits) (advice, command string) {
	if l.lostQuorum {
		return "", "" // no replica can be added until quorum is restored
	}
	if advice, command = l.hostAdvice(limits); advice != "" && to != textutil.HostCluster {
		return "if this persists, " + textutil.ContactHostAdministrator, ""
	}
	return advice, command
}

func (l layout) hostAdvice(limits spaceLimits) (advice, command string) {
	tolerates := replication.Tolerates
	possible, wanted := tolerates(min(l.voters, replication.Large)), l.view.WantedReplicas()
	needed := 2*possible + 1
	switch {
	case l.view.ReplicasLimited && tolerates(wanted) < possible:
		return "five replicas do not fit on the members' disks, so the replica count stays at 3. " +
			"It rises automatically once you add disk space or members", ""
	case tolerates(wanted) < possible && limits.replicas > 0 && limits.replicas < needed:
		return fmt.Sprintf("the replica count is %d, and %d replicas do not fit on the members' disks: "+
			"add disk space or members before you raise it", wanted, needed), ""
	case tolerates(wanted) < possible:
		return fmt.Sprintf("the replica count is %d: check that the members have disk space for more replicas, then run", wanted),
			setReplicasCommand(needed)
	case possible < tolerates(min(l.members, replication.Large)):
		return fmt.Sprintf("only %d members vote: start any member that was added, or add members to the smaller zones, "+
			"because no zone is given half of the votes", l.voters), ""
	case tolerates(l.cluster) < possible && !clusterstate.OrDefault(l.view.Settings.Repair, true):
		return "replicas are added automatically once the repair setting is on", textutil.HostCluster.Command("cluster settings reset repair")
	case tolerates(l.cluster) < possible && len(limits.weakShards) > 0:
		return limits.missingReplicasAdvice(), ""
	case tolerates(l.cluster) < possible:
		return "replicas are being added: keep all members running until they have caught up", ""
	case tolerates(l.tenants) < possible && l.tenants >= clusterstate.DefaultReplicas &&
		!l.view.ReplicasScale():
		return "tenants that were created with three members keep three: to give a tenant five, stop its clients, " +
			"save a snapshot of it and restore the tenant from that snapshot", ""
	case tolerates(l.tenants) < possible && limits.weakTenants:
		return limits.missingReplicasAdvice(), ""
	case tolerates(l.tenants) < possible:
		return "tenants get more members automatically while all hosts are up; to see their members, run", textutil.HostCluster.Command("tenant list")
	case tolerates(min(l.cluster, l.tenants)) < tolerates(l.members):
		return "kvd is designed to survive two simultaneous failures; members beyond five add capacity. Replace failed members promptly", ""
	}
	return "", ""
}
