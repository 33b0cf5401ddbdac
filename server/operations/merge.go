package operations

import (
	"bytes"
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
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

// Merge implements api.Operations.
func (o *Operations) Merge(ctx context.Context, id, rightID uint64, wait bool) (absorbed uint64, err error) {
	merge, err := o.beginMerge(ctx, id, rightID)
	if err != nil {
		return 0, err
	}
	if !wait {
		return merge.Right, nil
	}
	if err := o.awaitMerge(ctx, merge.Left, merge.Right, merge.Attempt); err != nil {
		return 0, err
	}
	return merge.Right, o.awaitOwner(ctx, merge.Left)
}

// beginMerge moves the right shard's replicas to the left shard's members, and then starts the
// merge. The moves are ordinary replica moves and are not part of the merge. A call that is
// interrupted during the moves therefore leaves no merge in progress, and a repeated call continues
// with the remaining moves.
func (o *Operations) beginMerge(ctx context.Context, id, rightID uint64) (*kvdpb.Merge, error) {
	for moved := false; ; {
		merge, err := o.stepTowardMerge(ctx, id, rightID)
		if err == nil && merge != nil {
			return merge, nil
		}
		moved = moved || err == nil
		if err == nil {
			continue
		}
		// Retry after a conflict with another shard operation, but only if this call has already
		// moved a replica. The scheduler may then be moving that replica back to balance the
		// members.
		if c := status.Code(err); !moved || (c != codes.FailedPrecondition && c != codes.Aborted) {
			return nil, err
		}
		if !timeutil.Sleep(ctx, pollInterval) {
			return nil, err
		}
	}
}

// stepTowardMerge starts merging a shard with its right neighbor if both have their replicas on the
// same members. Otherwise it moves one replica toward that goal and returns nil.
func (o *Operations) stepTowardMerge(ctx context.Context, id, rightID uint64) (*kvdpb.Merge, error) {
	left, err := o.shard(ctx, id)
	if err != nil {
		return nil, err
	}
	right := neighbour(o.placement.Map(), left)
	switch {
	case right == nil:
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: shard %d is the last shard, so it has no right neighbor", id)
	case rightID != 0 && right.Shard != rightID:
		return nil, status.Errorf(codes.FailedPrecondition, "kvd: the right neighbor of shard %d is shard %d, not shard %d",
			id, right.Shard, rightID)
	}
	if right, err = o.shard(ctx, right.Shard); err != nil {
		return nil, err
	}
	from, to := nextMove(o.placement.View(), right, unmatchedMembers(right, left), unmatchedMembers(left, right))
	switch {
	case from == 0 && to == 0:
		res, err := o.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_BeginMerge{BeginMerge: &kvdpb.BeginMerge{
			Left: left.Shard, LeftGeneration: left.Generation, Right: right.Shard, RightGeneration: right.Generation}}})
		return res.GetDescriptor_().GetMerge(), err
	case from == 0 || to == 0:
		return nil, status.Errorf(codes.FailedPrecondition,
			"kvd: shards %d and %d do not have the same number of replicas yet: try again later", id, right.Shard)
	}
	if size := o.size(ctx, right.Shard); size > manager.MergeLimit {
		return nil, status.Errorf(codes.FailedPrecondition,
			"kvd: shard %d is too large to be merged: it is about %d MiB, and the limit is %d MiB",
			right.Shard, size>>20, manager.MergeLimit>>20)
	}
	_, err = o.Move(ctx, right.Shard, from, to, true)
	return nil, err
}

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

// unmatchedMembers returns the members that have a replica of a, but no replica of b with the same
// voting status.
func unmatchedMembers(a, b *kvdpb.Descriptor) (members []uint64) {
	for _, r := range a.Replicas {
		if other, ok := MemberOf(b, r.Member); !ok || other.NonVoting != r.NonVoting {
			members = append(members, r.Member)
		}
	}
	return members
}

// nextMove chooses the next replica move for shard d: the source member from givers, and the target
// member from takers. It picks the move that leaves the fewest replicas of d in the same zone. from
// is 0 if givers is empty, and to is 0 if takers is empty.
func nextMove(v *clusterstate.View, d *kvdpb.Descriptor, givers, takers []uint64) (from, to uint64) {
	if len(givers) > 0 {
		from = givers[0]
	}
	if len(takers) > 0 {
		to = takers[0]
	}
	// added returns by how much a move increases the number of replica pairs that are in the same
	// zone.
	added := func(from, to uint64) int {
		if v.Zone(from) == v.Zone(to) {
			return 0
		}
		return v.Neighbours(d, to) - v.Neighbours(d, from)
	}
	for _, giver := range givers {
		for _, taker := range takers {
			if added(giver, taker) < added(from, to) {
				from, to = giver, taker
			}
		}
	}
	return from, to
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
