package cluster

import (
	"sync/atomic"

	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/joining"
)

// resident implements host.Resident.
type resident struct {
	*placement.Node
	identity   *joining.Identity
	groups     groups.Set
	membership *Membership
	replicas   *replicaTable
	leadership *leadership
}

func (c *Cluster) resident() *resident {
	return &resident{c.Placement, c.Identity, c.Groups, c.Membership, &c.replicas, &c.leadership}
}

func (r *resident) Home(shard, replica uint64) (host uint64, known bool) {
	member, known := r.memberOf(r.View(), shard, replica)
	if member == 0 {
		return 0, known
	}
	host, err := r.groups.HostOf(member)
	return host, err == nil
}

// memberOf returns the member that holds the given replica of a shard. The result (0, false) means
// that the member is unknown. The result (0, true) makes Raft drop the replica's messages.
//
// For a replica of the placement group, memberOf never returns (0, true). The cluster state v may
// be outdated, and a replica that v does not list may be the only one that can bring this member up
// to date.
func (r *resident) memberOf(v *clusterstate.View, shard, replica uint64) (member uint64, known bool) {
	if shard == placement.Shard {
		members := v.Members
		if len(members) == 0 && r.identity.Bootstrap != nil {
			members = r.identity.Bootstrap.Members
		}
		for _, other := range members {
			if other.Replica == replica {
				return other.Id, true
			}
		}
		return 0, false
	}
	d := v.Map.ByID(shard)
	if d == nil {
		return 0, false
	}
	for _, list := range [2][]*kvdpb.Replica{d.Replicas, d.Initial} {
		for _, other := range list {
			if other.Replica == replica {
				return other.Member, true
			}
		}
	}
	return 0, replica >= max(d.NextReplica, uint64(len(d.Initial))+1)
}

func (r *resident) OnLeader(e multiraft.LeaderEvent) {
	if e.Shard == placement.Shard {
		r.leadership.observe(e.Leader)
		r.Node.OnLeader()
	} else if m := r.replicas.manager.Load(); m != nil {
		m.OnLeader(e)
	}
}

func (r *resident) OnRemoved() { r.membership.MarkRemoved() }

// leadership counts the leader changes of the placement group.
type leadership struct{ leader, changes atomic.Uint64 }

func (l *leadership) observe(leader uint64) {
	if leader != 0 && l.leader.Swap(leader) != leader {
		l.changes.Add(1)
	}
}

// LeaderChanges returns how often this member has seen the placement group get a new leader.
func (c *Cluster) LeaderChanges() uint64 { return c.leadership.changes.Load() }
