package admin

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

// neighbour returns the live shard that begins where the given shard ends.
func neighbour(m *clusterstate.Map, d *kvdpb.Descriptor) *kvdpb.Descriptor {
	if o := m.Lookup(d.End); o != nil && bytes.Equal(o.Start, d.End) {
		return o
	}
	return nil
}

// Merge implements ShardOperations.
func (o *Operations) Merge(ctx context.Context, id, rightID uint64, wait bool) (absorbed uint64, err error) {
	left, right, err := o.mergeable(ctx, id, rightID)
	if err == nil {
		err = o.checkMoves(ctx, left, right)
	} else if running := o.runningMerge(ctx, id); running != nil && (rightID == 0 || rightID == running.Shard) {
		right, err = running, nil // a repeated command waits for the same merge
	}
	if err != nil {
		return 0, err
	}
	attempt, err := o.submitMerge(ctx, id, right.Shard)
	if err != nil {
		return 0, err
	}
	if !wait {
		return right.Shard, nil
	}
	if attempt != 0 {
		if err := o.awaitMerge(ctx, id, right.Shard, attempt); err != nil {
			return 0, err
		}
	}
	return right.Shard, o.awaitOwner(ctx, id)
}

// mergeable returns a shard and its right neighbor, unless either is busy.
func (o *Operations) mergeable(ctx context.Context, id, rightID uint64) (left, right *kvdpb.Descriptor, err error) {
	if left, err = o.shard(ctx, id); err != nil {
		return nil, nil, err
	}
	right = neighbour(o.placement.Map(), left)
	switch {
	case right == nil:
		return nil, nil, status.Errorf(codes.FailedPrecondition, "kvd: shard %d is the last shard, so it has no right neighbor", id)
	case rightID != 0 && right.Shard != rightID:
		return nil, nil, status.Errorf(codes.FailedPrecondition, "kvd: the right neighbor of shard %d is shard %d, not shard %d",
			id, right.Shard, rightID)
	}
	right, err = o.shard(ctx, right.Shard)
	return left, right, err
}

// runningMerge returns a shard's right neighbor if the leader's scheduler is merging the two.
func (o *Operations) runningMerge(ctx context.Context, id uint64) *kvdpb.Descriptor {
	m := o.placement.Map()
	left := m.ByID(id)
	if left == nil {
		return nil
	}
	right := neighbour(m, left)
	ctx, cancel := context.WithTimeout(ctx, schedulerTimeout)
	defer cancel()
	list, _ := o.ListOperations(ctx) // without the list, the caller reports the shard as busy
	for _, op := range list.GetOperations() {
		if slices.Equal(op.Shards, []uint64{id, right.GetShard()}) {
			return right
		}
	}
	return nil
}

// checkMoves rejects a merge whose replica moves are impossible or would be in vain.
func (o *Operations) checkMoves(ctx context.Context, left, right *kvdpb.Descriptor) error {
	switch from, to := scheduler.NextMergeMove(o.placement.View(), left, right); {
	case from == 0 && to == 0:
		return nil
	case from == 0 || to == 0:
		return status.Errorf(codes.FailedPrecondition,
			"kvd: shards %d and %d do not have the same number of replicas yet: try again later", left.Shard, right.Shard)
	}
	if size := o.size(ctx, right.Shard); size > manager.MergeLimit {
		return status.Errorf(codes.FailedPrecondition,
			"kvd: shard %d is too large to be merged: it is about %d MiB, and the limit is %d MiB",
			right.Shard, size>>20, manager.MergeLimit>>20)
	}
	var receivers []uint64
	for _, r := range left.Replicas {
		if right.ReplicaOn(r.Member) == nil {
			if err := o.usable(r.Member); err != nil {
				return err
			}
			receivers = append(receivers, r.Member)
		}
	}
	return o.cfg.CheckCapacity(ctx, receivers)
}

// submitMerge hands a merge to the leader's scheduler, and again to each new leader, until the
// merge has begun. The attempt is 0 if the merge has already completed.
func (o *Operations) submitMerge(ctx context.Context, left, right uint64) (attempt uint64, err error) {
	resp, err := requestLeader(ctx, o, &kvdpb.SubmitMergeRequest{Left: left, Right: right}, o.balancer.SubmitMerge, kvdpb.LoadsClient.SubmitMerge)
	if status.Code(err) == codes.DeadlineExceeded {
		return 0, status.Errorf(codes.DeadlineExceeded, "kvd: the merge of shard %d into shard %d has not begun yet; "+
			"if kvctl shard rebalance lists it, it continues in the background", right, left)
	}
	if err != nil {
		return 0, err
	}
	return resp.Attempt, o.placement.Barrier(ctx)
}

// withdrawMerge cancels a shard's merge that is still moving replicas, and its current move. It
// returns "" if the leader knows of no such merge, or cannot be asked.
func (o *Operations) withdrawMerge(ctx context.Context, id uint64) (what string, err error) {
	limited, cancel := context.WithTimeout(ctx, schedulerTimeout)
	defer cancel()
	resp, err := requestLeader(limited, o, &kvdpb.WithdrawMergeRequest{Shard: id}, o.balancer.WithdrawMerge, kvdpb.LoadsClient.WithdrawMerge)
	if err != nil || resp.Right == 0 {
		return "", nil // canceling the move also ends its merge
	}
	what = fmt.Sprintf("merge of shard %d into shard %d", resp.Right, resp.Left)
	if err := o.placement.Barrier(ctx); err != nil {
		return what, err
	}
	m := o.placement.Map()
	if d := m.ByID(resp.Right); d.Changing().GetReplaces() != 0 {
		_, err = o.cancel(ctx, m, d)
	}
	return what, err
}

// schedulerTimeout limits the wait for the scheduler, which may be measuring disk space.
const schedulerTimeout = 5 * time.Second

// awaitMerge waits until a merge has completed or was aborted.
func (o *Operations) awaitMerge(ctx context.Context, left, right, attempt uint64) error {
	return o.await(ctx, func(d *kvdpb.Descriptor) (bool, error) {
		switch {
		case d.GetMerge().GetAttempt() == attempt:
			return false, nil
		case o.placement.Map().ByID(right) == nil:
			return true, nil
		}
		why := "the merge was aborted"
		if f := d.MergeFailure; f.GetAttempt() == attempt && f.Reason != "" {
			why = f.Reason
		}
		return true, status.Errorf(codes.Aborted, "kvd: shards %d and %d were not merged: %s", left, right, why)
	}, left)
}

// awaitOwner waits until a shard is served.
func (o *Operations) awaitOwner(ctx context.Context, id uint64) error {
	for {
		info, err := o.router.Shard(ctx, id)
		if err != nil || info.Status.GetPhase() == string(shard.PhaseServing) {
			return err
		}
		if !timeutil.Sleep(ctx, pollInterval) {
			return status.Errorf(codes.DeadlineExceeded, "kvd: the shards were merged, but shard %d is not serving yet", id)
		}
	}
}

// size returns a shard's approximate size on disk, or 0 if its owner does not report it.
func (o *Operations) size(ctx context.Context, id uint64) int64 {
	info, err := o.router.Shard(ctx, id)
	if err != nil {
		return 0
	}
	return info.Status.GetSizeBytes()
}

// cancelMerge aborts a merge, unless the right shard has already handed over its keys.
func (o *Operations) cancelMerge(ctx context.Context, d *kvdpb.Descriptor) error {
	m := d.Merge
	if m.Phase == kvdpb.Merge_SURRENDERED {
		return tooLate(m)
	}
	if _, err := o.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AbortMerge{
		AbortMerge: &kvdpb.AbortMerge{Left: m.Left, Attempt: m.Attempt, Reason: "it was cancelled"}}}); err != nil {
		return err
	}
	return o.await(ctx, func(d *kvdpb.Descriptor) (bool, error) {
		switch now := d.Merge; {
		case now.GetAttempt() == m.Attempt && now.Phase == kvdpb.Merge_ABORTING:
			return false, nil
		case now.GetAttempt() == m.Attempt, o.placement.Map().ByID(m.Right) == nil:
			return true, tooLate(m)
		}
		return true, nil
	}, m.Left)
}

func tooLate(m *kvdpb.Merge) error {
	return status.Errorf(codes.FailedPrecondition,
		"kvd: the merge of shard %d into shard %d can no longer be canceled: shard %d has handed over its keys",
		m.Right, m.Left, m.Right)
}
