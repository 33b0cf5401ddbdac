package health

import (
	"fmt"
	"maps"
	"slices"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// zones reports the impact of losing each zone and its cause, or nil if no member has a zone. This
// is not reported as a problem, because many healthy clusters have only one or two zones.
func zones(p *safety.Picture) (*kvdpb.Zones, risk) {
	members := map[string][]uint64{}
	for _, m := range slices.Concat(p.View.Members, p.View.Departing) {
		if m.Zone != "" {
			members[m.Zone] = append(members[m.Zone], m.Id)
		}
	}
	if len(members) == 0 {
		return nil, risk{}
	}
	out := &kvdpb.Zones{}
	var why risk
	for _, name := range slices.Sorted(maps.Keys(members)) {
		z, gone := &kvdpb.ZoneStatus{Name: name, MemberIds: members[name]}, safety.Of(members[name]...)
		for _, g := range safety.Judge(p.Groups, gone).Stalled {
			if g.ID == placement.Shard {
				z.StopsCluster = true
			} else {
				z.StopsShards++
			}
			why.note(g, gone)
		}
		out.Each = append(out.Each, z)
	}
	return out, why
}

// risk records why the loss of a zone would cost some Raft groups their quorum.
type risk struct {
	// absent is set if a group that would lose quorum has a voter outside the lost zone that is
	// down or lagging.
	absent bool
	// The flag voters is set if one zone has at least half of the placement group's voters. The
	// flag shards is set if one zone has at least half of the voters of some shard.
	voters, shards bool
}

func (r *risk) note(g *safety.Group, zone safety.Members) {
	inside := 0
	for _, v := range g.Voters {
		if zone[v.Member] {
			inside++
		} else if v.State != safety.Current {
			r.absent = true
		}
	}
	if !replication.IsQuorum(len(g.Voters)-inside, len(g.Voters)) {
		r.voters = r.voters || g.ID == placement.Shard
		r.shards = r.shards || g.ID != placement.Shard
	}
}

// advice returns what the operator should do next so that the cluster survives the loss of a zone.
// It never advises removing a member or a replica.
func (r risk) advice(v *clusterstate.View, to textutil.CommandTarget, limits spaceLimits) (advice, command string) {
	// takers counts, by zone, the members that can hold replicas. Members without a zone are
	// counted under "".
	takers := map[string]int{}
	for _, m := range v.Members {
		if !m.Learner && m.Name != "" {
			takers[m.Zone]++
		}
	}
	// fits is how many replicas of a shard can be placed without any zone holding half or more of
	// the wanted number.
	wanted, fits := v.WantedReplicas(), takers[""]
	for zone, n := range takers {
		if zone != "" {
			fits += min(n, replication.Tolerates(wanted))
		}
	}
	switch {
	case r == risk{}:
		return "", ""
	case r.absent:
		return "replicas are down or lagging: take no zone out of service until they have caught up", ""
	case takers[""] > 0:
		return "some members have no zone: set --zone on each of them at its next restart", ""
	case len(takers) < 3:
		return "surviving the loss of a zone requires members in at least three zones: add members in another zone", ""
	case r.shards && wanted < 3:
		return "shards need at least three replicas to survive the loss of a zone", to.Command("cluster settings set replicas 3")
	case r.shards && fits < wanted && wanted%2 == 0:
		return fmt.Sprintf("with %d replicas, one zone always holds half of them: use an odd number, for example",
			wanted), to.Command("cluster settings set replicas %d", wanted+1)
	case r.shards && fits < wanted:
		return fmt.Sprintf("the smaller zones cannot hold a majority of %d replicas: add members to those zones", wanted), ""
	case r.shards && !clusterstate.OrDefault(v.Settings.Repair, true):
		return "replicas are spread across zones automatically once the repair setting is on", to.Command("cluster settings reset repair")
	case r.shards && len(limits.shards) > 0:
		return "the replicas need more space to spread across zones: " + limits.remedy, ""
	case r.shards:
		return "replicas are spread across zones automatically; to start now, run", to.Command("shard rebalance")
	}
	return "one zone has at least half of the voting members: add members in the other zones, and they become voters", ""
}
