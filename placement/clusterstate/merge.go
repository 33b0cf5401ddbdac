package clusterstate

import (
	"bytes"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// A merge of two adjacent shards goes through several phases. The descriptors of both shards store
// the current phase. Package shard describes the entries in the shards' raft logs. The phases are:
//
//	COPYING      BeginMerge applied. The left shard copies the right shard's data. Both
//	             keep serving their keys until the right shard freezes.
//	ABORTING     AbortMerge applied. The right shard resumes serving, and the left shard
//	             discards its copy. MergeAborted ends this phase.
//	SURRENDERED  MergeSurrendered applied. The right shard's log holds Surrender, the
//	             point of no return, and the left shard absorbs its copy. This phase
//	             can follow ABORTING if the abort came too late.
//	(no merge)   MergeDone applied. The range map assigns the keys of both shards to the
//	             left shard. The right shard is deleted permanently.
//
// During a merge, neither shard splits, joins another merge or changes its replicas. Their owners
// may change.

// busyMerging returns a BUSY rejection if the shard is being merged, and nil otherwise.
func busyMerging(d *kvdpb.Descriptor) *kvdpb.PlacementResult {
	m := d.GetMerge()
	if m == nil {
		return nil
	}
	return Reject(kvdpb.PlacementResult_BUSY, "shard %d is being merged into shard %d", m.Right, m.Left)
}

// applyMerge applies the commands of merges; ok is false for any other command.
func (s *State) applyMerge(cmd *kvdpb.PlacementCommand) (res *kvdpb.PlacementResult, ok bool) {
	switch c := cmd.GetCommand().(type) {
	case *kvdpb.PlacementCommand_BeginMerge:
		res = s.beginMerge(c.BeginMerge)
	case *kvdpb.PlacementCommand_AbortMerge:
		res = s.abortMerge(c.AbortMerge)
	case *kvdpb.PlacementCommand_MergeAborted:
		res = s.mergeAborted(c.MergeAborted)
	case *kvdpb.PlacementCommand_MergeSurrendered:
		res = s.mergeSurrendered(c.MergeSurrendered)
	case *kvdpb.PlacementCommand_MergeDone:
		res = s.mergeDone(c.MergeDone)
	default:
		return nil, false
	}
	return res, true
}

// beginMerge starts a merge. A repeated command during the copy returns the same merge.
func (s *State) beginMerge(c *kvdpb.BeginMerge) *kvdpb.PlacementResult {
	if refused := s.rejectOnStandby("a standby's shards cannot be merged"); refused != nil {
		return refused
	}
	left, refused := s.live(c.GetLeft())
	if refused != nil {
		return refused
	}
	right, refused := s.live(c.GetRight())
	if refused != nil {
		return refused
	}
	if m := left.Merge; m != nil && m.Left == left.Shard && m.Right == right.Shard && m.Phase == kvdpb.Merge_COPYING {
		return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(left)}
	}
	if !bytes.Equal(left.End, right.Start) {
		return Reject(kvdpb.PlacementResult_INVALID, "shard %d, which ends at %s, and shard %d, which begins at %s, are not adjacent",
			left.Shard, keyspace.Format(left.End), right.Shard, keyspace.Format(right.Start))
	}
	for _, side := range []struct {
		d          *kvdpb.Descriptor
		generation uint64
	}{{left, c.LeftGeneration}, {right, c.RightGeneration}} {
		if side.d.Generation != side.generation {
			return Reject(kvdpb.PlacementResult_STALE, "shard %d is at generation %d, not %d", side.d.Shard, side.d.Generation, side.generation)
		}
		if refused := s.busy(side.d); refused != nil {
			return refused
		}
		if refused := s.refuseCorrupt(side.d); refused != nil {
			return refused
		}
	}
	if member, ok := unmatched(left, right); ok {
		return Reject(kvdpb.PlacementResult_INVALID,
			"shards %d and %d have replicas on different members: only one of them has a replica on member %016x. "+
				"Move a replica first", left.Shard, right.Shard, member)
	}
	merge := &kvdpb.Merge{
		Attempt: s.version + 1, Left: left.Shard, Right: right.Shard, Phase: kvdpb.Merge_COPYING,
		Generation: max(left.Generation, right.Generation) + 1,
	}
	s.setMerge(merge, nil)
	s.Changed()
	return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(s.Shards[left.Shard])}
}

// busy rejects a command if the shard has an operation in progress.
func (s *State) busy(d *kvdpb.Descriptor) *kvdpb.PlacementResult {
	if refused := busyMerging(d); refused != nil {
		return refused
	}
	if r := d.Changing(); r != nil {
		return busyChanging(d, r)
	}
	if s.splitting(d.Shard) || !s.seeded(d) {
		return Reject(kvdpb.PlacementResult_BUSY, "a split of shard %d has not finished on every member", d.Shard)
	}
	return nil
}

// unmatched returns a member that has a replica of only one of two shards, or votes in only one of
// them.
func unmatched(a, b *kvdpb.Descriptor) (member uint64, found bool) {
	for _, pair := range [][2]*kvdpb.Descriptor{{a, b}, {b, a}} {
		for _, r := range pair[0].Replicas {
			o := replicaOn(pair[1], r.Member)
			if o == nil || o.NonVoting != r.NonVoting {
				return r.Member, true
			}
		}
	}
	return 0, false
}

// setMerge stores m in the descriptors of both shards. If failure is not nil, it clears the merge
// instead and records the failure in the left shard.
func (s *State) setMerge(m *kvdpb.Merge, failure *kvdpb.MergeFailure) {
	for _, id := range []uint64{m.Left, m.Right} {
		d := proto.CloneOf(s.Shards[id])
		d.Merge = m
		if failure != nil {
			d.Merge = nil
		}
		if id == m.Left {
			d.MergeFailure = failure
		}
		s.setShard(d)
	}
}

// merging returns the merge that a command refers to, or a rejection if that attempt is not in
// progress.
func (s *State) merging(left, attempt uint64) (*kvdpb.Merge, *kvdpb.PlacementResult) {
	d := s.Shards[left]
	switch {
	case d == nil:
		return nil, Reject(kvdpb.PlacementResult_NOT_FOUND, "shard %d does not exist", left)
	case d.Merge == nil || d.Merge.Left != left || d.Merge.Attempt != attempt:
		return nil, Reject(kvdpb.PlacementResult_STALE, "merge %d into shard %d is not under way", attempt, left)
	}
	return d.Merge, nil
}

func (s *State) abortMerge(c *kvdpb.AbortMerge) *kvdpb.PlacementResult {
	m, refused := s.merging(c.GetLeft(), c.GetAttempt())
	if refused != nil {
		return refused
	}
	switch m.Phase {
	case kvdpb.Merge_ABORTING:
		return applied()
	case kvdpb.Merge_SURRENDERED:
		return Reject(kvdpb.PlacementResult_BUSY, "the merge of shard %d into shard %d can no longer be canceled", m.Right, m.Left)
	}
	next := proto.CloneOf(m)
	next.Phase, next.Reason = kvdpb.Merge_ABORTING, c.Reason
	s.setMerge(next, nil)
	s.Changed()
	return applied()
}

func (s *State) mergeAborted(c *kvdpb.MergeAborted) *kvdpb.PlacementResult {
	m, refused := s.merging(c.GetLeft(), c.GetAttempt())
	if refused != nil {
		return refused
	}
	if m.Phase != kvdpb.Merge_ABORTING {
		return Reject(kvdpb.PlacementResult_INVALID, "the merge of shard %d into shard %d is not being given up", m.Right, m.Left)
	}
	s.setMerge(m, &kvdpb.MergeFailure{Attempt: m.Attempt, Reason: m.Reason})
	s.Changed()
	return applied()
}

func (s *State) mergeSurrendered(c *kvdpb.MergeSurrendered) *kvdpb.PlacementResult {
	m, refused := s.merging(c.GetLeft(), c.GetAttempt())
	if refused != nil {
		return refused
	}
	if m.Phase == kvdpb.Merge_SURRENDERED {
		return applied()
	}
	next := proto.CloneOf(m)
	next.Phase, next.Spared, next.Reason = kvdpb.Merge_SURRENDERED, c.Spared, ""
	s.setMerge(next, nil)
	s.Changed()
	return applied()
}

// mergeDone extends the left shard's range to the keys of both shards.
func (s *State) mergeDone(c *kvdpb.MergeDone) *kvdpb.PlacementResult {
	m, refused := s.merging(c.GetLeft(), c.GetAttempt())
	if refused != nil {
		return refused
	}
	if m.Phase != kvdpb.Merge_SURRENDERED {
		return Reject(kvdpb.PlacementResult_INVALID, "shard %d has not surrendered", m.Right)
	}
	left := proto.CloneOf(s.Shards[m.Left])
	left.End, left.Generation = bytes.Clone(s.Shards[m.Right].End), m.Generation
	left.Merge, left.MergeFailure = nil, nil
	s.setShard(left)
	// The merged shard holds a copy of the data of the right shard's owner. The data of the right
	// shard's other replicas is discarded, so clear their CORRUPT alarms.
	for _, r := range s.Shards[m.Right].Replicas {
		s.clearCorrupt(m.Right, r.Member)
	}
	s.Elastic.mergedEntries += c.RightIndex
	delete(s.Shards, m.Right)
	s.dirty.shards[m.Right] = struct{}{}
	s.Dead[m.Right] = struct{}{}
	s.dirty.dead[m.Right] = struct{}{}
	s.Changed()
	return &kvdpb.PlacementResult{Descriptor_: proto.CloneOf(left)}
}

// checkMerge checks the invariants of a merge: both descriptors hold the same merge, the shards are
// adjacent, and neither has a replica change in progress.
func (s *State) checkMerge(d *kvdpb.Descriptor) error {
	m := d.Merge
	if m == nil {
		return nil
	}
	left, right := s.Shards[m.Left], s.Shards[m.Right]
	switch {
	case left == nil || right == nil || (d != left && d != right):
		return fmt.Errorf("shard %d carries the merge of shards %d and %d", d.Shard, m.Left, m.Right)
	case !proto.Equal(left.Merge, right.Merge):
		return fmt.Errorf("shards %d and %d disagree about their merge", m.Left, m.Right)
	case !bytes.Equal(left.End, right.Start) || m.Generation <= max(left.Generation, right.Generation):
		return fmt.Errorf("shards %d and %d cannot be merged at generation %d", m.Left, m.Right, m.Generation)
	case left.Changing() != nil || right.Changing() != nil:
		return fmt.Errorf("replicas of shards %d or %d change while they are merged", m.Left, m.Right)
	}
	return nil
}
