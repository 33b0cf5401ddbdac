package placement

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// scheduleEvery is how often the scheduler polls for members that have reconnected.
const scheduleEvery = 500 * time.Millisecond

// lostGrace is how long the scheduler keeps polling after a connection was lost, because
// Config.Alive may report the member as alive for that long.
const lostGrace = 5 * time.Second

// schedulerLoop is the only loop that changes shards and moves tenants automatically. While this
// member is the sequencer, it gives snapshots to package scheduler, proposes the resulting steps,
// and starts the slow work in the background (see scheduler_jobs.go). On every member, it tracks
// how long other members have been disconnected.
type schedulerLoop struct {
	*local
	updates *updater
	times   struct {
		sync.Mutex
		absences absences
		hangs    hangs
	}
	space spaceCache
	// lost is signaled when the connection to another member is lost, or its disk hangs.
	lost wake
	// checkVoters wakes the groupKeeper, which makes up for voters that stay down.
	checkVoters wake
	// calls are run by the loop (see call).
	calls chan func()
	// holders maps a shard or a tenantMember to the operation that will record its event (see
	// scheduler_events.go).
	holders sync.Map
	// jobEnded is signaled when a job's run has ended.
	jobEnded wake
	// loadPass is held from the measurement of the load until the resulting splits have ended.
	loadPass sync.Mutex
	recent   recentDecisions

	// The remaining fields belong to the loop's goroutine. core is nil unless this member is the
	// sequencer.
	core          *scheduler.Scheduler
	merges        map[*scheduler.Operation]*mergeStart
	began, lostAt time.Time
	timer         *retryTimer
	tick          <-chan time.Time
	jobs          []*job
}

func newSchedulerLoop(l *local, updates *updater, checkVoters wake) *schedulerLoop {
	s := &schedulerLoop{local: l, updates: updates, checkVoters: checkVoters, lost: newWake(), jobEnded: newWake(),
		calls: make(chan func()), merges: map[*scheduler.Operation]*mergeStart{}, began: time.Now(),
		timer: newRetryTimer(scheduleEvery, scheduleEvery)}
	s.times.absences, s.times.hangs = absences{}, hangs{}
	return s
}

// run decides after each change of the cluster state and after each lost connection. It also polls,
// but only while the passage of time could change the decision.
func (s *schedulerLoop) run() {
	defer s.timer.stop()
	var jobTimer retryTimer
	defer jobTimer.stop()
	changed := s.Changed()
	s.round(nil, false)
	for {
		jobDue := jobTimer.in(s.startJobs())
		select {
		case <-s.ctx.Done():
			return
		case call := <-s.calls:
			call()
			continue
		case <-jobDue:
			continue
		case <-s.jobEnded:
			continue
		case <-changed:
		case <-s.lost:
			s.lostAt = time.Now()
		case <-s.tick:
		}
		changed = s.Changed()
		s.round(nil, false)
	}
}

// round decides once, proposes the steps, and sets the timer. It returns the steps that were
// accepted or have yet to run, and those that have failed.
func (s *schedulerLoop) round(load *scheduler.Load, asked bool) (steps []takenStep) {
	snap := s.snapshot(s.View())
	snap.Load, snap.Requested = load, asked
	var next time.Duration
	within := func(d time.Duration) {
		if d > 0 && (next == 0 || d < next) {
			next = d
		}
	}
	leads, absent := s.lead(), false
	for member := range snap.Down {
		absent = absent || snap.View.Member(member) != nil
	}
	if leads {
		if absent {
			s.checkVoters.signal()
		}
		if s.cfg.Space != nil {
			snap.Space = func(fresh bool) *replication.Space {
				space, left := s.space.get(s.local, snap.View, fresh)
				within(max(left, scheduleEvery)) // disk space changes without notice
				return space
			}
		}
		snap.Stalled = sync.OnceValue(func() map[uint64]bool { return s.checkDisks(s.ctx, true) })
		decided, again := s.core.Decide(snap, time.Since(s.began))
		within(again)
		steps = s.carryOut(decided)
	}
	if absent || len(steps) > 0 || leads && len(snap.View.Departing) > 0 || time.Since(s.lostAt) < lostGrace {
		within(scheduleEvery)
	}
	s.tick = s.timer.in(next)
	return steps
}

// lead reports whether this member is the sequencer. It creates an empty table of operations when
// the member becomes the sequencer, and abandons the table when it no longer is.
func (s *schedulerLoop) lead() bool {
	switch serving := s.Serving(); {
	case serving && s.core == nil:
		s.core = scheduler.New()
	case !serving && s.core != nil:
		s.abandon()
		s.core = nil
	}
	return s.core != nil
}

// snapshot returns the cluster as this member sees it, without measurements.
func (s *schedulerLoop) snapshot(v *clusterstate.View) scheduler.Snapshot {
	snap := scheduler.Snapshot{View: v, Down: map[uint64]time.Duration{}, Hung: map[uint64]bool{}, MayReturn: s.cfg.MayReturn}
	s.times.Lock()
	defer s.times.Unlock()
	now := time.Now()
	members := slices.Concat(v.Members, v.Departing)
	s.times.absences.observeMembers(members, s.cfg.Alive, now)
	for member, since := range s.times.absences.among(members) {
		snap.Down[member] = now.Sub(since)
	}
	s.times.hangs.addTo(&snap, now)
	return snap
}

// takenStep is a step with the error of its proposal.
type takenStep struct {
	scheduler.Step
	err error
}

var errNotProposed = errors.New("an earlier change has timed out")

// carryOut proposes the steps' commands in order. It leaves splits to the caller, because they take
// longer. After a timeout it proposes nothing more, so that the next decision is not delayed.
func (s *schedulerLoop) carryOut(steps []scheduler.Step) (taken []takenStep) {
	s.recordEnded()
	timedOut := false
	for _, step := range steps {
		s.hold(step.Operation)
		var res *kvdpb.PlacementResult
		var err error
		switch {
		case step.Command == nil:
		case timedOut:
			err = errNotProposed
			s.core.Report(step, nil, err)
		default:
			ctx, cancel := context.WithTimeout(s.ctx, 2*s.cfg.Election)
			res, _, err = s.updates.update(ctx, step.Command)
			cancel()
			timedOut = err != nil && res == nil
			s.core.Report(step, res, err)
			if err == nil && step.Operation.Kind != scheduler.Transfer && step.Command.GetBeginMerge() == nil {
				s.log.Info("placement: starting a replica change", zap.Stringer("command", step.Command), zap.String("reason", step.Operation.Reason))
			}
		}
		taken = append(taken, takenStep{step, err})
		if op := step.Operation; op.Ended && !op.ForLoad && !op.Requested && (res != nil && err != nil || errors.Is(err, errNotProposed)) {
			// The decision was based on an outdated cluster state. The next round repeats it.
			s.log.Debug("placement: a change of replicas was not begun", zap.Error(err))
			s.core.TakeEnded()
			s.release(op)
		}
		s.recordEnded()
	}
	s.respondToMerges()
	return taken
}

var errNoScheduler = status.Error(codes.Unavailable, "kvd: this member is not the leader")

// call runs f on the loop's goroutine, and waits for it. ctx only limits the wait for its start.
// It fails unless this member is the sequencer.
func (s *schedulerLoop) call(ctx context.Context, f func()) error {
	if !s.Serving() {
		return errNoScheduler
	}
	done := make(chan error, 1)
	select {
	case s.calls <- func() {
		if !s.lead() {
			done <- errNoScheduler
			return
		}
		f()
		done <- nil
	}:
		return <-done
	case <-ctx.Done():
		return status.FromContextError(ctx.Err()).Err()
	case <-s.ctx.Done():
		return errNoScheduler
	}
}

// mergeStart is the outcome of a merge's moves. Its fields are set before done is closed.
type mergeStart struct {
	done    chan struct{}
	attempt uint64
	err     error
}

// SubmitMerge asks the scheduler to merge two neighbors, and waits until it has moved the replicas
// and begun the merge. The scheduler continues if ctx ends. The attempt is 0 if the shards have
// already been merged. The error has the code Unavailable if this member is not, or no longer, the
// sequencer.
func (n *Node) SubmitMerge(ctx context.Context, left, right uint64) (attempt uint64, err error) {
	s := n.scheduler
	var start *mergeStart
	if failed := s.call(ctx, func() {
		var op *scheduler.Operation
		if op, err = s.core.Merge(left, right, time.Since(s.began)); err != nil {
			return
		}
		if start = s.merges[op]; start == nil {
			start = &mergeStart{done: make(chan struct{})}
			s.merges[op] = start
		}
		s.round(nil, false)
	}); failed != nil {
		return 0, failed
	}
	if err != nil {
		return 0, err
	}
	select {
	case <-start.done:
		return start.attempt, start.err
	case <-ctx.Done():
		return 0, status.FromContextError(ctx.Err()).Err()
	case <-s.ctx.Done():
		return 0, errNoScheduler
	}
}

// respondToMerges wakes the callers of SubmitMerge whose merge has begun or ended.
func (s *schedulerLoop) respondToMerges() {
	for op, start := range s.merges {
		if op.Ended || op.Attempt != 0 {
			start.attempt, start.err = op.Attempt, op.Err
			close(start.done)
			delete(s.merges, op)
		}
	}
}

// WithdrawMerge ends a shard's merge if it is still moving replicas, and returns its two shards.
// They are 0 if there is no such merge. The current move continues.
func (n *Node) WithdrawMerge(ctx context.Context, shard uint64) (left, right uint64, err error) {
	s := n.scheduler
	err = s.call(ctx, func() {
		if op := s.core.WithdrawMerge(shard); op != nil {
			left, right = op.Shards[0], op.Shards[1]
			s.round(nil, false)
		}
	})
	return left, right, err
}

// ListOperations returns the scheduler's running and waiting operations.
func (n *Node) ListOperations(ctx context.Context) (list *kvdpb.ListOperationsResponse, err error) {
	s := n.scheduler
	err = s.call(ctx, func() { list = s.core.List(n.Snapshot(s.View()), time.Since(s.began)) })
	return list, err
}

// Snapshot returns the cluster as this member's scheduler sees it, without load.
func (n *Node) Snapshot(v *clusterstate.View) scheduler.Snapshot {
	n.Absences() // wakes the loop if a member has just disconnected
	snap := n.scheduler.snapshot(v)
	if n.cfg.Space != nil {
		snap.Space = func(fresh bool) *replication.Space { return n.Space(fresh) }
	}
	return snap
}
