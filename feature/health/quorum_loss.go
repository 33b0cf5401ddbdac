package health

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// quorumLoss describes the ways out for the Raft groups whose quorum is on members that are down.
type quorumLoss struct {
	// startable and removed name the members that are down and vote in such a group.
	startable, removed []string
	// permanent is set if some group would lack quorum even after all startable members returned.
	permanent bool
	// ofTenants is set if some of the groups belong to tenants.
	ofTenants bool
	// down lists all members that are down, as arguments for a shell. A recovery needs a response
	// from every member that is not declared lost.
	down []string
}

// isRemoved reports whether a member has left the member list, although groups may still name it.
func isRemoved(v *clusterstate.View, member uint64) bool {
	m := v.Peer(member)
	return m == nil || m.Unlisted
}

// quorumLoss is like lossOf, but never counts a running member as lost: neither one that is
// connected in only one direction or rejects this member, nor the successor of a replaced member.
func (c *Condition) quorumLoss(v *clusterstate.View, groups []safety.Group, up map[uint64]bool) quorumLoss {
	running := maps.Clone(up)
	for _, p := range c.cfg.Peers() {
		refused, _ := errors.AsType[*peer.RefusedError](p.Err)
		if p.Connected || p.Incoming > 0 || refused != nil && refused.Member == p.Member {
			running[p.Member] = true
		}
	}
	l := lossOf(v, groups, running)
	if c.cfg.NewerMembers == nil {
		return l
	}
	if list := c.cfg.NewerMembers(); list != nil {
		l.down = lossOf(&clusterstate.View{Members: list.Members, Departing: list.Departing}, nil, running).down
		l.startable = l.down
	}
	return l
}

func lossOf(v *clusterstate.View, groups []safety.Group, up map[uint64]bool) (l quorumLoss) {
	needed := safety.Members{}
	for _, g := range groups {
		var down []uint64
		removed := 0
		for _, voter := range g.Voters {
			if !up[voter.Member] {
				down = append(down, voter.Member)
				if isRemoved(v, voter.Member) {
					removed++
				}
			}
		}
		if len(down) == 0 || replication.IsQuorum(len(g.Voters)-len(down), len(g.Voters)) {
			continue
		}
		l.permanent = l.permanent || !replication.IsQuorum(len(g.Voters)-removed, len(g.Voters))
		l.ofTenants = l.ofTenants || g.Tenant != ""
		for _, id := range down {
			needed[id] = true
		}
	}
	for _, id := range v.Everybody() {
		if !up[id] {
			l.down = append(l.down, safety.Argument(v, id))
		}
		if needed[id] && isRemoved(v, id) {
			l.removed = append(l.removed, safety.Name(v, id))
		} else if needed[id] {
			l.startable = append(l.startable, safety.Name(v, id))
		}
	}
	for _, names := range [][]string{l.startable, l.removed, l.down} {
		slices.Sort(names)
	}
	return l
}

// firstStep advises starting the members that can restore quorum, or says that none can. It ends
// with the condition under which a recovery is needed.
func (l quorumLoss) firstStep() string {
	switch {
	case l.permanent && len(l.removed) > 0:
		return fmt.Sprintf("quorum cannot return automatically, because it depends on removed members (%s). To continue",
			strings.Join(l.removed, ", "))
	case len(l.startable) > 0:
		return fmt.Sprintf("start the members that are down (%s), and quorum returns automatically. If they are permanently lost",
			strings.Join(l.startable, ", "))
	}
	return "start the members that are down, and quorum returns automatically. If they are permanently lost"
}

// planCommand returns the command that shows the plan of a recovery and changes nothing.
func (l quorumLoss) planCommand() string {
	return textutil.HostCluster.Command("recover --lost %s --dry-run", strings.Join(l.down, ","))
}

const saveSnapshot = "snapshot save snapshots/"

// adviseOnLostCluster sets the advice for the loss of the placement group's quorum.
func (j *problemFinder) adviseOnLostCluster(p *kvdpb.Problem) {
	p.Advice, p.Command = textutil.ContactHostAdministrator, j.to.Command(saveSnapshot)
	if loss := j.k.loss; j.to == textutil.HostCluster && len(loss.down) > 0 {
		p.Advice = fmt.Sprintf("%s, check what a recovery would keep with `%s`", loss.firstStep(), loss.planCommand())
	} else if j.to == textutil.HostCluster {
		p.Advice = loss.firstStep() + ", follow docs/recovery.md"
	}
	p.Advice += "; first, save a snapshot of the surviving data"
}

// adviseOnLostShards sets the advice for shards or tenants that have lost quorum.
func (j *problemFinder) adviseOnLostShards(p *kvdpb.Problem) {
	loss := j.k.loss
	if j.to != textutil.HostCluster || len(loss.down) == 0 || len(loss.startable)+len(loss.removed) == 0 {
		p.Advice, p.Command = "to see which members hold the replicas, run", j.to.Command("shard list")
		if j.to != textutil.HostCluster {
			p.Advice = textutil.ContactHostAdministrator + "; " + p.Advice
		}
		return
	}
	p.Advice = fmt.Sprintf("`%s` shows the replicas; %s, save the surviving data with `%s`, and check what a recovery would keep with",
		j.to.Command("shard list"), loss.firstStep(), j.to.Command(saveSnapshot))
	p.Command = loss.planCommand()
}
