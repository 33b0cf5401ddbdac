package placement

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// An automatic operation is one entry in the event log, which is written when the operation ends.
// The entries that its steps would cause as changes of the cluster state are left out.

// Explains reports whether an event describes only a step of one of the scheduler's operations. It
// does not block.
func (n *Node) Explains(e *kvdpb.ClusterEvent) bool {
	if e.Kind != kvdpb.ClusterEvent_SHARD || len(e.Shards) == 0 {
		return false
	}
	op, held := n.scheduler.holders.Load(e.Shards[0])
	// An operator's merge keeps its own event, but not those of its replicas.
	return held && (!op.(*scheduler.Operation).Requested || e.MemberId != 0)
}

// tenantMember is the ID of a tenant's member, as a key of schedulerLoop.holders.
type tenantMember uint64

// ExplainsTenantMember reports whether one of the scheduler's operations adds or removes the tenant
// member with the given ID. It does not block.
func (n *Node) ExplainsTenantMember(id uint64) bool {
	_, held := n.scheduler.holders.Load(tenantMember(id))
	return held
}

func (s *schedulerLoop) hold(op *scheduler.Operation) {
	for _, id := range op.TenantMembers {
		s.holders.Store(tenantMember(id), op)
	}
	for _, shard := range op.Shards {
		s.holders.Store(shard, op)
	}
}

func (s *schedulerLoop) release(op *scheduler.Operation) {
	for _, id := range op.TenantMembers {
		s.holders.CompareAndDelete(tenantMember(id), op)
	}
	for _, shard := range op.Shards {
		s.holders.CompareAndDelete(shard, op)
	}
}

// recordEnded records the operations that have ended.
func (s *schedulerLoop) recordEnded() {
	for _, op := range s.core.TakeEnded() {
		s.release(op)
		if !op.Requested || op.Err != nil && op.Attempt == 0 {
			s.cfg.Events.Record(s.event(op))
		}
	}
}

func (s *schedulerLoop) event(op *scheduler.Operation) *kvdpb.ClusterEvent {
	if op.Kind == scheduler.Transfer { // the owner hands the shard over later
		return eventlog.Decision(op.What, op.Reason, op.Err, op.Shards...)
	}
	e := eventlog.Finished(op.What, op.Reason, op.Err, op.Shards...)
	if op.Err != nil {
		return e
	}
	for _, key := range op.SplitKeys {
		e.Shards = append(e.Shards[:len(e.Shards):len(e.Shards)], s.View().Map.Lookup(key).GetShard())
	}
	if took := (time.Since(s.began) - op.Began).Round(100 * time.Millisecond); op.Bytes > 0 {
		e.Message += fmt.Sprintf(" (%s in %v)", humanize.Bytes(uint64(op.Bytes)), took)
	} else if op.Kind == scheduler.Tenant {
		e.Message += fmt.Sprintf(" (in %v)", took)
	}
	return e
}

var errMergeAbandoned = errors.New("the leader changed. Unless its command is still waiting, run kvctl shard merge again")

// abandon gives up the table of operations when this member is no longer the sequencer. The next
// leader does not know their reasons, so abandon records them as started. It does not know an
// operator's merge that is still moving replicas at all, unless the caller is still waiting.
func (s *schedulerLoop) abandon() {
	s.recordEnded()
	for _, op := range s.core.Running() {
		if !op.Requested {
			s.cfg.Events.Record(eventlog.Decision(op.What, op.Reason, nil, op.Shards...))
		} else if op.Attempt == 0 {
			s.cfg.Events.Record(eventlog.Finished(op.What, op.Reason, errMergeAbandoned, op.Shards...))
		}
	}
	s.holders.Clear()
	s.recent.setBottlenecks(nil)
	for op, start := range s.merges {
		start.err = errNoScheduler
		close(start.done)
		delete(s.merges, op)
	}
}

const (
	// maxDecisions is how many decisions are remembered.
	maxDecisions = 20
	// maxBottlenecks is how many overloaded members are named. The busiest come first.
	maxBottlenecks = 3
)

// recentDecisions holds what the status shows of the rules for load.
type recentDecisions struct {
	mu sync.Mutex
	// all has the newest decision first.
	all []decision
	// bottlenecks are those of the last load report.
	bottlenecks []balance.Bottleneck
}

type decision struct {
	at   time.Time
	what string
}

func (d *recentDecisions) note(at time.Time, what string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.all = slices.Insert(d.all[:min(len(d.all), maxDecisions-1)], 0, decision{at, what})
}

func (d *recentDecisions) setBottlenecks(all []balance.Bottleneck) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.bottlenecks = all[:min(len(all), maxBottlenecks)]
}

// Decisions returns the most recent decisions for load that were made while this member was the
// sequencer, newest first.
func (n *Node) Decisions() (all []*kvdpb.SchedulerDecision) {
	d := &n.scheduler.recent
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, one := range d.all {
		all = append(all, &kvdpb.SchedulerDecision{SecondsAgo: int64(time.Since(one.at).Seconds()), What: one.what})
	}
	return all
}

// Bottlenecks describes the overloaded members that the scheduler cannot relieve. Only the
// sequencer's member knows them.
func (n *Node) Bottlenecks() (lines []string) {
	d := &n.scheduler.recent
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, b := range d.bottlenecks {
		lines = append(lines, n.View().Name(b.Member)+" "+b.What)
	}
	return lines
}
