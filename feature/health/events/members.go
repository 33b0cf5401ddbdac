package events

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// lostTicks is the number of election timeouts after which a disconnected member counts as lost. A
// leader that is itself cut off has stepped down by then, so it does not blame the others.
const lostTicks = 4

// watchMembers records lost and returned members while this member is the leader.
func (n *Node) watchMembers(ctx context.Context) {
	n.CatchUp(ctx)
	var missed map[uint64]int // consecutive checks in which each member was disconnected
	var lost map[uint64]bool  // nil on a follower
	for range timeutil.EveryAfter(ctx, n.cfg.Election) {
		others, before := n.others(), missed
		missed = map[uint64]int{}
		for _, m := range others {
			if !n.cfg.Alive(m.Id) {
				missed[m.Id] = before[m.Id] + 1
			}
		}
		if n.cfg.Leader() != n.cfg.Member {
			lost = nil
			continue
		}
		if lost == nil {
			n.CatchUp(ctx)
			lost = n.lostMembers()
			continue // the observations may be old by now
		}
		for _, m := range n.members() {
			switch {
			case !lost[m.Id] && missed[m.Id] >= lostTicks:
				lost[m.Id] = true
				n.recordContact(m, false)
			case lost[m.Id] && missed[m.Id] == 0:
				delete(lost, m.Id)
				n.recordContact(m, true)
			}
		}
	}
}

// lostMembers returns the members that earlier leaders have recorded as lost.
func (n *Node) lostMembers() map[uint64]bool {
	lost := map[uint64]bool{}
	for _, e := range slices.Backward(n.cfg.Log.List(&kvdpb.EventListRequest{Limit: eventlog.MaxListed}).Events) {
		if e.Reachable != nil {
			lost[e.MemberId] = !*e.Reachable
		}
	}
	return lost
}

func (n *Node) recordContact(m *kvdpb.Member, reachable bool) {
	e := &kvdpb.ClusterEvent{Kind: kvdpb.ClusterEvent_MEMBER, MemberId: m.Id, Reachable: &reachable, Message: m.Name + " is reachable again"}
	if !reachable {
		e.Message, e.Warning = m.Name+" is unreachable", true
		e.Reason = fmt.Sprintf("the leader %s has no connection to it", n.cfg.Log.Name(n.cfg.Member))
		if n.wasShutDown(m.Id) {
			e.Reason = "it was shut down"
		}
	}
	n.cfg.Log.Record(e)
}

func (n *Node) recordQuorum(lost bool) {
	self := n.cfg.Log.Name(n.cfg.Member)
	e := &kvdpb.ClusterEvent{Kind: kvdpb.ClusterEvent_LEADER, MemberId: n.cfg.Member, Warning: lost, Message: self + " has quorum again"}
	if lost {
		e.Message, e.Reason = self+" has lost quorum", "it has no leader"
		var down []string
		for _, m := range n.others() {
			if !n.cfg.Alive(m.Id) {
				down = append(down, m.Name)
			}
		}
		slices.Sort(down)
		if len(down) > 0 {
			e.Reason += ", and cannot reach " + strings.Join(down, ", ")
		}
	}
	n.cfg.Log.Record(e)
}

// RecordProcess records an event about this member's process. A start becomes a warning if the end
// of the previous run is missing from the log.
func (n *Node) RecordProcess(e *kvdpb.ClusterEvent) {
	e.Kind, e.MemberId = kvdpb.ClusterEvent_MEMBER, n.cfg.Member
	if e.GetRunning() && n.wasRunning() {
		e.Reason, e.Warning = "its previous run ended without a recorded shutdown", true
	}
	n.cfg.Log.Record(e)
}

func (n *Node) wasRunning() bool {
	for _, e := range n.cfg.Log.List(&kvdpb.EventListRequest{Limit: eventlog.MaxListed}).Events {
		if e.MemberId == n.cfg.Member && e.Running != nil {
			return *e.Running
		}
	}
	return false
}

// wasShutDown reports whether the newest event about a member is its planned shutdown. Any later
// event ends that state, because the member's next start may not have reached this log.
func (n *Node) wasShutDown(member uint64) bool {
	req := &kvdpb.EventListRequest{Limit: eventlog.MaxListed, Kinds: []kvdpb.ClusterEvent_Kind{kvdpb.ClusterEvent_MEMBER}}
	for _, e := range n.cfg.Log.List(req).Events {
		if e.MemberId == member {
			return e.Running != nil && !*e.Running && !e.Warning
		}
	}
	return false
}
