package scheduler

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Merge adds an operator's merge of two neighbors to the table. If the table already has that
// merge, it returns the existing operation. Decide takes the steps.
func (s *Scheduler) Merge(left, right uint64, now time.Duration) (*Operation, error) {
	shards := []uint64{left, right}
	for _, shard := range shards {
		if op := s.mergeOf(shard); op != nil && slices.Equal(op.Shards, shards) {
			return op, nil
		} else if op != nil {
			return nil, status.Errorf(codes.FailedPrecondition, "kvd: shard %d is busy: the scheduler has begun to %s", shard, op.What)
		}
	}
	op := s.addMerge(left, right, "an operator requested it", now)
	op.Requested = true
	return op, nil
}

// WithdrawMerge ends a shard's merge if it has not begun, and returns it. Otherwise it returns nil.
// A move that the merge has started continues.
func (s *Scheduler) WithdrawMerge(shard uint64) *Operation {
	op := s.mergeOf(shard)
	if op == nil || op.Attempt != 0 {
		return nil
	}
	s.end(op, op.notMerged(codes.Aborted, "it was cancelled"))
	return op
}

func (s *Scheduler) addMerge(left, right uint64, reason string, now time.Duration) *Operation {
	op := &Operation{Kind: Merge, Shards: []uint64{left, right}, Reason: reason, Began: now,
		What: fmt.Sprintf("merge shard %d into shard %d", right, left)}
	s.table = append(s.table, op)
	return op
}

func (s *Scheduler) mergeOf(shard uint64) *Operation {
	for _, op := range s.table {
		if op.Kind == Merge && slices.Contains(op.Shards, shard) {
			return op
		}
	}
	return nil
}

// startMerge starts a merge that a rule has decided.
func (r *round) startMerge(d balance.Decision) {
	op := r.addMerge(d.Shard, d.Right, d.Why, r.now)
	op.ForLoad, r.occupied[d.Shard], r.occupied[d.Right] = true, true, true
	r.plan.absorb(d.Right)
	r.continueMerge(op)
}

// continueMerges is the rule that takes the next step of each merge in the table.
func (r *round) continueMerges() {
	for _, op := range r.Running() {
		if op.Kind == Merge && op.Attempt == 0 {
			r.continueMerge(op)
		}
	}
}

// continueMerge moves one replica of the right shard, or begins the merge if none has to move.
func (r *round) continueMerge(op *Operation) {
	v := r.snap.View
	left, right := v.Map.ByID(op.Shards[0]), v.Map.ByID(op.Shards[1])
	op.waiting = ""
	if op.receiver != 0 && clusterstate.Doing(v.Map, right) != "" {
		return // its own move is running
	}
	for _, d := range []*kvdpb.Descriptor{left, right} {
		if doing := clusterstate.Doing(v.Map, d); doing != "" {
			op.waiting = fmt.Sprintf("shard %d is busy: %s", d.Shard, doing.Words(d, r.snap.View.Name))
			return
		}
	}
	from, to := NextMergeMove(v, left, right)
	if from != 0 || to != 0 {
		r.refresh()
	}
	if r.hasStep(op) {
		op.waiting = "a repair of one of the shards comes first"
		return
	}
	if from == 0 && to == 0 {
		begin := &kvdpb.BeginMerge{Left: left.Shard, LeftGeneration: left.Generation, Right: right.Shard, RightGeneration: right.Generation}
		r.take(Step{Operation: op, Command: &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_BeginMerge{BeginMerge: begin}}})
		return
	}
	if obstacle := r.moveObstacle(right, from, to); obstacle != "" {
		r.end(op, op.notMerged(codes.FailedPrecondition, obstacle))
		return
	}
	switch fits, known := r.plan.Fits(right, to); {
	case !known:
		op.waiting = r.snap.View.Name(to) + " has not reported its disk space"
		r.callAgain(retryAfter)
	case !fits:
		r.end(op, op.notMerged(codes.ResourceExhausted, fmt.Sprintf("%s lacks the space for a replica of shard %d", r.snap.View.Name(to), right.Shard)))
	default:
		r.take(Step{Operation: op, Command: r.plan.moveToMerge(right, from, to)})
	}
}

// moveObstacle returns why a replica cannot move for a merge, or "". It does not check disk space.
func (r *round) moveObstacle(right *kvdpb.Descriptor, from, to uint64) string {
	switch m := r.snap.View.Member(to); {
	case from == 0 || to == 0 || right.ReplicaOn(to) != nil:
		return "they do not have the same number of replicas yet: try again later"
	case m == nil:
		return fmt.Sprintf("member %s is being removed: try again later", r.snap.View.Name(to))
	case m.Learner || right.ReplicaOn(from).Learner:
		return "their replicas are on different learners: promote the learners first"
	case !r.snap.alive(to):
		return fmt.Sprintf("member %s is not connected", r.snap.View.Name(to))
	}
	return ""
}

// reportMergeStep records the outcome of a merge's step. A step whose outcome is unknown or whose
// command was outdated is decided again.
func (s *Scheduler) reportMergeStep(step Step, result *kvdpb.PlacementResult, err error) {
	switch op := step.Operation; {
	case err == nil:
		op.receiver, op.Attempt = step.Command.GetAddReplica().GetMember(), result.GetDescriptor_().GetMerge().GetAttempt()
	case result != nil && result.Rejection != kvdpb.PlacementResult_STALE:
		s.end(op, op.notMerged(codes.FailedPrecondition, result.Reason))
	}
}

// mergeOutcome updates a merge from the cluster state, and reports whether it is over.
func (op *Operation) mergeOutcome(snap *Snapshot) (over bool, err error) {
	m := snap.View.Map
	left, right := m.ByID(op.Shards[0]), m.ByID(op.Shards[1])
	begun := left.GetMerge()
	switch {
	case left == nil:
		return true, op.notMerged(codes.Aborted, fmt.Sprintf("shard %d no longer exists", op.Shards[0]))
	case right == nil:
		return true, nil
	case begun.GetRight() == right.Shard && (op.Attempt == 0 || op.Attempt == begun.Attempt):
		op.Attempt, op.waiting = begun.Attempt, ""
	case op.Attempt != 0:
		return true, op.notMerged(codes.Aborted, cmp.Or(left.MergeFailure.GetReason(), "the merge was aborted"))
	case !bytes.Equal(left.End, right.Start):
		return true, op.notMerged(codes.Aborted, "they are not neighbors")
	case op.receiver == 0:
	case right.ReplicaOn(op.receiver) == nil || right.ReplicaOn(op.receiver).Leaving:
		return true, op.notMerged(codes.Aborted, fmt.Sprintf("the move of shard %d to %s was aborted: it was canceled, "+
			"or that member is down or lacks the disk space", right.Shard, snap.View.Name(op.receiver)))
	case right.Changing() == nil:
		op.receiver = 0
	}
	return false, nil
}

func (op *Operation) notMerged(code codes.Code, why string) error {
	return status.Errorf(code, "kvd: shards %d and %d were not merged: %s", op.Shards[0], op.Shards[1], why)
}
