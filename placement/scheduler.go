package placement

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduling"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// scheduleEvery is how often the scheduler polls for members that have reconnected or have been
// disconnected for too long.
const scheduleEvery = 500 * time.Millisecond

// lostGrace is how long the scheduler keeps polling after a connection was lost, because
// Config.Alive may report the member as alive for that long.
const lostGrace = 5 * time.Second

// schedulerTimes records when each absent member disconnected, and when the replicas became
// unbalanced.
type schedulerTimes struct {
	sync.Mutex
	absences absences
	uneven   time.Time
}

// unevenAfter is how long replicas must be unbalanced over members or zones before the scheduler
// moves some of them. The delay protects shard merges, which first move both shards' replicas to
// the same members. Without it, the scheduler would undo those moves immediately.
const unevenAfter = 10 * time.Second

// unevenTooLong records whether replicas are unbalanced, and reports whether that has lasted for
// unevenAfter.
func (a *schedulerTimes) unevenTooLong(uneven bool, now time.Time) bool {
	switch {
	case !uneven:
		a.uneven = time.Time{}
	case a.uneven.IsZero():
		a.uneven = now
	}
	return uneven && now.Sub(a.uneven) >= unevenAfter
}

// scheduler starts the replica changes that package scheduling decides, while this member is the
// sequencer. On every member, it also tracks how long other members have been disconnected.
type scheduler struct {
	*local
	updates *updater
	times   schedulerTimes
	space   spaceCache
	// lost is signaled when the connection to another member is lost, or held has changed.
	lost wake
	held atomic.Pointer[balance.Held]
	// checkVoters wakes the groupKeeper, which makes up for voters that stay down.
	checkVoters wake
}

// run runs the scheduler after each change of the cluster state and after each lost connection. It
// also polls, but only while the passage of time could change the scheduler's decision.
func (s *scheduler) run() {
	if s.cfg.Alive == nil {
		return
	}
	again := newRetryTimer(scheduleEvery, scheduleEvery)
	defer again.stop()
	var lostAt time.Time
	for {
		changed := s.Changed()
		giveUps, changes, recheck := s.schedule(time.Now(), false)
		s.carryOut(giveUps)
		s.carryOut(changes)
		var tick <-chan time.Time
		if recheck == scheduleEvery || len(giveUps)+len(changes) > 0 || time.Since(lostAt) < lostGrace {
			tick = again.after()
		} else if recheck > 0 {
			tick = time.After(recheck)
		}
		select {
		case <-s.ctx.Done():
			return
		case <-changed:
		case <-s.lost:
			lostAt = time.Now()
		case <-tick:
		}
	}
}

// schedule records which members are connected. On the sequencer's member, it also returns the
// replica additions to cancel (giveUps) and the replica changes to start.
//
// If the parameter "asked" is true, unbalanced replicas are moved without the usual delay. The
// result "recheck" is the time after which a call may return more changes even though the cluster
// state is unchanged, or 0.
func (s *scheduler) schedule(now time.Time, asked bool) (giveUps, changes []replicaChange, recheck time.Duration) {
	v := s.View()
	s.times.Lock()
	s.times.absences.observeMembers(v.Members, s.cfg.Alive, now)
	gone := absences(s.times.absences.among(v.Members))
	s.times.Unlock()
	if !s.Serving() {
		if len(gone) > 0 {
			recheck = scheduleEvery
		}
		return nil, nil, recheck
	}
	if len(gone) > 0 {
		s.checkVoters.signal()
	}
	after := clusterstate.RepairAfter(v.Settings)
	newPlan := func(fresh bool) *scheduling.Plan {
		plan := scheduling.NewPlan(v, s.cfg.Alive, func(m uint64) bool { return gone.away(m, now, after) })
		plan.MayReturn = s.cfg.MayReturn
		if held := s.held.Load(); held != nil {
			plan.Held = *held
		}
		if s.cfg.Space != nil {
			plan.Space = func() *replication.Space {
				space, left := s.space.get(s.local, v, fresh)
				recheck = max(left, scheduleEvery) // disk space changes without notice
				return space
			}
		}
		return plan
	}
	plan := newPlan(asked)
	uneven := !plan.Even()
	s.times.Lock()
	lasts := s.times.unevenTooLong(uneven, now)
	s.times.Unlock()
	for _, cmd := range clusterstate.GiveUps(v, func(m uint64) bool { return gone.lost(m, now) }) {
		giveUps = append(giveUps, replicaChange{cmd, "the member that receives the copy is down or was removed", v})
	}
	commands := plan.Decide(lasts || asked)
	if len(commands) > 0 && recheck > 0 && !asked {
		plan = newPlan(true) // the measurement may have been too old to act on
		commands = plan.Decide(lasts)
	}
	for _, cmd := range commands {
		changes = append(changes, replicaChange{cmd, plan.Reason(cmd), v})
	}
	if len(gone) > 0 || uneven && !lasts || len(v.Departing) > 0 {
		recheck = scheduleEvery
	}
	return giveUps, changes, recheck
}

// Hold sets the replicas that the scheduler does not move to even out the members' counts.
func (n *Node) Hold(held balance.Held) {
	if old := n.scheduler.held.Swap(&held); old != nil && !maps.Equal(*old, held) {
		n.scheduler.lost.signal()
	}
}

// ScheduleNow runs the scheduler immediately and describes the changes that it started. name
// formats a member. It does nothing unless this member is the sequencer.
func (n *Node) ScheduleNow(name func(member uint64) string) []string {
	if n.cfg.Alive == nil {
		return nil
	}
	_, changes, _ := n.scheduler.schedule(time.Now(), true)
	var told []string
	for _, cmd := range n.scheduler.carryOut(changes) {
		switch c := cmd.GetCommand().(type) {
		case *kvdpb.PlacementCommand_AddReplica:
			told = append(told, fmt.Sprintf("add a replica of shard %d on %s", c.AddReplica.Shard, name(c.AddReplica.Member)))
		case *kvdpb.PlacementCommand_RemoveReplica:
			told = append(told, fmt.Sprintf("remove replica %d of shard %d", c.RemoveReplica.Replica, c.RemoveReplica.Shard))
		}
	}
	return told
}

// carryOut proposes the commands in order until one fails, and returns those that succeeded.
func (s *scheduler) carryOut(changes []replicaChange) (begun []*kvdpb.PlacementCommand) {
	for _, change := range changes {
		cmd := change.command
		ctx, cancel := context.WithTimeout(s.ctx, 2*s.cfg.Election)
		_, _, err := s.updates.update(ctx, cmd)
		if err == nil || ctx.Err() != nil { // a proposal that has timed out may still commit
			s.cfg.Events.Record(change.event(s.cfg.Events.Name, err))
		}
		cancel()
		if err != nil {
			// The decision was based on an outdated cluster state. The next state change makes the
			// scheduler decide again.
			s.log.Debug("placement: a change of replicas was not begun", zap.Error(err))
			return begun
		}
		begun = append(begun, cmd)
		s.log.Info("placement: starting a replica change", zap.Stringer("command", cmd))
	}
	return begun
}
