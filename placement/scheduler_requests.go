package placement

import (
	"context"
	"fmt"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/internal/store/scheduler"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var errNoScheduler = status.Error(codes.Unavailable, "kvd: this member is not the leader")

// call runs f on the loop's goroutine, and waits for it. ctx only limits the wait for its start.
// It fails unless this member is the sequencer.
func (s *schedulerLoop) call(ctx context.Context, f func()) error {
	if s.cfg.Alive == nil || !s.Serving() {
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

// ScheduleNow runs the scheduler immediately and describes the changes that it started. name
// formats a member. It does nothing unless this member is the sequencer.
func (n *Node) ScheduleNow(name func(member uint64) string) (told []string) {
	var steps []takenStep
	_ = n.scheduler.call(n.ctx, func() { steps = n.scheduler.round(nil, true) }) // other members start nothing
	for _, step := range steps {
		switch add, remove := step.Command.GetAddReplica(), step.Command.GetRemoveReplica(); {
		case step.err != nil:
		case add != nil:
			told = append(told, fmt.Sprintf("add a replica of shard %d on %s", add.Shard, name(add.Member)))
		case remove != nil:
			told = append(told, fmt.Sprintf("remove replica %d of shard %d", remove.Replica, remove.Shard))
		}
	}
	return told
}

// ReportLoad runs the scheduler with the members' load. It calls split for each shard that the
// scheduler splits, while the scheduler continues with other operations.
func (n *Node) ReportLoad(ctx context.Context, load *scheduler.Load, split func(shard uint64, keys [][]byte) error) (scheduler.Summary, error) {
	s := n.scheduler
	var (
		sum   scheduler.Summary
		core  *scheduler.Scheduler
		steps []takenStep
	)
	err := s.call(ctx, func() {
		core = s.core
		steps = s.round(load, false)
		sum.Bottlenecks, sum.NeedsBoundaries = core.Bottlenecks(), core.NeedsBoundaries()
	})
	for _, step := range steps {
		op := step.Operation
		if !op.ForLoad {
			continue
		}
		if op.Kind == scheduler.Split {
			step.err = split(op.Shards[0], op.SplitKeys)
			_ = s.call(n.ctx, func() { // a former leader has already abandoned the operation
				if s.core == core {
					core.Report(step.Step, nil, step.err)
					s.recordEnded()
					s.round(nil, false)
				}
			})
		}
		words := op.What + ": " + op.Reason
		if step.err != nil {
			words += fmt.Sprintf(", which failed: %v", step.err)
			s.log.Warn("an automatic shard operation failed", zap.String("decision", words))
		} else {
			s.log.Info("the cluster changed itself", zap.String("decision", words))
		}
		sum.Decisions = append(sum.Decisions, words)
	}
	return sum, err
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

// answerMerges wakes the callers of SubmitMerge whose merge has begun or ended.
func (s *schedulerLoop) answerMerges() {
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

// Snapshot returns the cluster as this member's scheduler sees it, without load. It requires
// Config.Alive.
func (n *Node) Snapshot(v *clusterstate.View) scheduler.Snapshot {
	n.Absences() // wakes the loop if a member has just disconnected
	snap := n.scheduler.snapshot(v)
	if n.cfg.Space != nil {
		snap.Space = func(fresh bool) *replication.Space { return n.Space(fresh) }
	}
	return snap
}
