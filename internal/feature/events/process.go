package events

import (
	"github.com/kvd-io/kvd/internal/store/eventlog"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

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
