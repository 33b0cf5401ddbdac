package manager

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// The owners of the two shards perform a merge together. Each owner writes only to its own shard's
// log (see package shard). The next step is derived from the merge's phase in the descriptors, and
// from what this member's replicas have applied. So a new owner continues where the previous owner
// stopped. Every step is idempotent.

// mergeStep is the next step of a merge.
type mergeStep string

const (
	// mergeBegin makes the left shard start an empty copy of the right shard.
	mergeBegin mergeStep = "begin"
	// mergeCopyAhead copies the right shard's data to the left shard while the right shard is still
	// serving.
	mergeCopyAhead mergeStep = "copy ahead"
	// mergeFreeze makes the right shard stop serving.
	mergeFreeze mergeStep = "freeze"
	// mergeCopy copies the remaining data after the right shard has stopped serving.
	mergeCopy mergeStep = "copy"
	// mergeSurrender makes the right shard give up its keys irrevocably.
	mergeSurrender mergeStep = "surrender"
	// mergeTellSurrendered reports to the placement group that the right shard has given up its
	// keys.
	mergeTellSurrendered mergeStep = "tell surrendered"
	// mergeAbsorb makes the data copied from the right shard part of the left shard.
	mergeAbsorb mergeStep = "absorb"
	// mergeTellDone reports to the placement group that the left shard has taken over the right
	// shard's data.
	mergeTellDone mergeStep = "tell done"
	// mergeUnfreeze makes the right shard serve again after an abort.
	mergeUnfreeze mergeStep = "unfreeze"
	// mergeDiscard makes the left shard discard its copy after an abort.
	mergeDiscard mergeStep = "discard"
	// mergeTellAborted reports to placement that both shards have rolled back.
	mergeTellAborted mergeStep = "tell aborted"
)

// mergeSituation is the state of a merge as one member sees it.
type mergeSituation struct {
	merge *kvdpb.Merge
	// ownsLeft and ownsRight are set if this member is the serving owner of that shard.
	ownsLeft, ownsRight bool
	// left and right are the merge states that this member's replicas have applied.
	left, right shardstate.MergeState
}

// decideMerge returns this member's next step in a merge, if any. It uses the state of the local
// replicas, which may lag. That is safe, because a fact that a replica has applied stays true
// within a merge attempt.
func decideMerge(v mergeSituation) mergeStep {
	attempt := v.merge.Attempt
	surrendered := v.right.Frozen == attempt && v.right.Surrendered
	switch v.merge.Phase {
	case kvdpb.Merge_COPYING:
		switch {
		case surrendered:
			return mergeTellSurrendered
		case v.ownsLeft && v.left.Absorbing == 0 && v.left.Over < attempt && !v.left.Splitting:
			return mergeBegin
		case v.ownsLeft && v.left.Absorbing == attempt && !v.left.Sealed && !v.left.Ready &&
			v.right.Frozen == 0 && v.right.Over < attempt && !v.right.Splitting:
			return mergeCopyAhead
		case v.ownsRight && v.left.Absorbing == attempt && v.left.Ready && v.right.Frozen == 0 && v.right.Over < attempt && !v.right.Splitting:
			return mergeFreeze
		case v.ownsLeft && v.left.Absorbing == attempt && !v.left.Sealed && v.right.Frozen == attempt:
			return mergeCopy
		case v.ownsRight && v.left.Absorbing == attempt && v.left.Sealed && v.right.Frozen == attempt:
			return mergeSurrender
		}
	case kvdpb.Merge_ABORTING:
		switch {
		case surrendered:
			return mergeTellSurrendered
		case v.ownsRight && v.right.Over < attempt:
			return mergeUnfreeze
		case v.right.Over < attempt:
		case v.ownsLeft && v.left.Over < attempt:
			return mergeDiscard
		case v.left.Over >= attempt:
			return mergeTellAborted
		}
	case kvdpb.Merge_SURRENDERED:
		switch {
		case v.left.Over >= attempt:
			return mergeTellDone
		case v.ownsLeft && v.left.Absorbing == attempt && v.left.Sealed:
			return mergeAbsorb
		}
	}
	return ""
}

const (
	// MergeLimit is the maximum number of bytes that a merge copies. The limit exists because the
	// copy goes through the left shard's Raft log.
	MergeLimit = 1 << 30
	// A merge is aborted if copying the still-serving right shard takes longer than
	// copyAheadTimeout, if stopping (freezing) that shard takes longer than mergeFreezeTimeout, or
	// if it stays frozen for longer than frozenTimeout.
	copyAheadTimeout   = 10 * time.Minute
	mergeFreezeTimeout = 30 * time.Second
	frozenTimeout      = 3 * time.Second
)

// mergeTime records when this member first saw each phase of a merge attempt: the attempt began,
// the copy was nearly complete (ready), and the right shard stopped serving (froze).
type mergeTime struct {
	attempt             uint64
	began, ready, froze time.Time
}

// merger runs this member's steps of merges, with one goroutine per merge.
type merger struct {
	placement placementView
	replicas  *replicaTable
	runner    *runner
	log       *zap.Logger
	// frozenTimeout is the constant of that name, adapted to the election timeout.
	frozenTimeout time.Duration

	mu struct {
		sync.Mutex
		// merges is indexed by the left shard.
		merges perShard[mergeProgress]
	}
}

// mergeProgress is this member's state for the merges into one shard.
type mergeProgress struct {
	// running is set while a goroutine runs the merge's steps.
	running bool
	times   mergeTime
}

// advance starts the next step of each merge in which this member owns a shard.
func (m *merger) advance() {
	for _, d := range m.placement.Shards() {
		if d.Merge == nil || d.Merge.Left != d.Shard {
			continue
		}
		if v := m.situation(d.Merge); v.ownsLeft || v.ownsRight {
			m.merge(d.Shard)
		}
	}
}

// forget drops the state of shards that no longer exist.
func (m *merger) forget(all []*kvdpb.Descriptor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.merges.prune(all, func(_ uint64, p *mergeProgress) bool { return p.running })
}

// situation collects the local state of a merge. A shard without a running local replica has
// the zero state.
func (m *merger) situation(g *kvdpb.Merge) mergeSituation {
	v := mergeSituation{merge: g}
	if left, ok := m.replicas.get(g.Left); ok {
		v.ownsLeft, v.left = left.Serving(), left.Merge()
	}
	if right, ok := m.replicas.get(g.Right); ok {
		v.ownsRight, v.right = right.Serving(), right.Merge()
	}
	return v
}

// merge runs the steps of a merge in the background, unless they are already running. left is the
// ID of the shard that takes over its right neighbor.
func (m *merger) merge(left uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.mu.merges.at(left)
	if r.running {
		return
	}
	r.running = m.runner.spawn(func() {
		for {
			changed := m.runner.next()
			acted, err := m.mergeOnce(left)
			if err != nil && m.runner.ctx.Err() == nil {
				m.log.Info("retrying a merge step", zap.Uint64("shard", left), zap.Error(err))
				timeutil.Sleep(m.runner.ctx, mergeRetry(err))
			}
			m.mu.Lock()
			// Also loop again if Wake was called during this step. Wake starts no second goroutine
			// for a merge that already has one, so the change would otherwise be missed.
			if again := acted || err != nil || m.runner.wokenSince(changed); !again || m.runner.ctx.Err() != nil {
				r.running = false
				m.mu.Unlock()
				return
			}
			m.mu.Unlock()
		}
	})
}

const (
	// mergePause is the delay after a failed merge step. freezePause is the longer delay after a
	// failed attempt to freeze the right shard, because each such attempt blocks the shard's
	// requests.
	mergePause  = 50 * time.Millisecond
	freezePause = 2 * time.Second
)

// mergeRetry returns the delay after a failed merge step. The delay is longer after an aborted
// freeze, because that attempt blocked the shard's requests and the next attempt would too. A
// freeze with an unknown outcome is checked again soon, because the shard may have stopped serving.
func mergeRetry(err error) time.Duration {
	if errors.Is(err, shard.ErrFreezeAborted) {
		return freezePause
	}
	return mergePause
}

// mergeOnce runs the next step of a merge. left is the ID of the shard that takes over its right
// neighbor.
func (m *merger) mergeOnce(left uint64) (acted bool, err error) {
	g := m.placement.described(left).GetMerge()
	if g == nil || g.Left != left {
		return false, nil
	}
	v := m.situation(g)
	if !v.ownsLeft && !v.ownsRight {
		return false, nil
	}
	step := decideMerge(v)
	timeout := stepTimeout
	switch {
	case step == mergeCopyAhead:
		timeout = copyAheadTimeout
	case g.Phase == kvdpb.Merge_COPYING:
		// Use the shorter timeout, because the right shard is or may become frozen, which blocks
		// its requests.
		timeout = m.frozenTimeout
	}
	ctx, cancel := context.WithTimeout(m.runner.ctx, timeout)
	defer cancel()
	if reason := m.abortReason(v, time.Now()); reason != "" {
		return true, m.abort(ctx, g, reason)
	}
	if step == "" {
		return false, nil
	}
	err = m.perform(ctx, g, step)
	if errors.Is(err, shard.ErrTooLargeToMerge) || errors.Is(err, mvcc.ErrCorrupt) && g.Phase == kvdpb.Merge_COPYING {
		return true, m.abort(ctx, g, err.Error())
	}
	if err != nil {
		return false, fmt.Errorf("%s, to merge shard %d into shard %d: %w", step, g.Right, g.Left, err)
	}
	m.log.Info("completed a merge step", zap.String("step", string(step)), zap.Uint64("left", g.Left), zap.Uint64("right", g.Right))
	// Return false after a step that updated the placement group, so that the caller does not run
	// the next step immediately. This member's copy of the placement state may not include the
	// update yet.
	told := step == mergeTellSurrendered || step == mergeTellDone || step == mergeTellAborted
	return !told, nil
}

// abortReason returns why a merge should be aborted, or an empty string.
func (m *merger) abortReason(v mergeSituation, now time.Time) string {
	if v.merge.Phase != kvdpb.Merge_COPYING {
		return ""
	}
	frozen := v.right.Frozen == v.merge.Attempt
	ready := v.left.Absorbing == v.merge.Attempt && v.left.Ready
	m.mu.Lock()
	defer m.mu.Unlock()
	t := &m.mu.merges.at(v.merge.Left).times
	if t.attempt != v.merge.Attempt {
		*t = mergeTime{attempt: v.merge.Attempt, began: now}
	}
	if ready && t.ready.IsZero() {
		t.ready = now
	}
	if frozen && t.froze.IsZero() {
		t.froze = now
	}
	switch {
	case v.right.Surrendered:
	case frozen && now.Sub(t.froze) > m.frozenTimeout:
		return fmt.Sprintf("shard %d was not copied within %v", v.merge.Right, m.frozenTimeout)
	case !frozen && !ready && now.Sub(t.began) > copyAheadTimeout:
		return fmt.Sprintf("shard %d could not be copied while it was served within %v", v.merge.Right, copyAheadTimeout)
	case !frozen && ready && now.Sub(t.ready) > mergeFreezeTimeout:
		return fmt.Sprintf("shard %d did not come to rest within %v", v.merge.Right, mergeFreezeTimeout)
	}
	return ""
}

func (m *merger) abort(ctx context.Context, g *kvdpb.Merge, reason string) error {
	m.log.Info("aborting a merge", zap.Uint64("left", g.Left), zap.Uint64("right", g.Right), zap.String("reason", reason))
	return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_AbortMerge{
		AbortMerge: &kvdpb.AbortMerge{Left: g.Left, Attempt: g.Attempt, Reason: reason}}})
}

// perform executes a step. A step that writes to a shard's log fails if this member no longer
// owns the shard.
func (m *merger) perform(ctx context.Context, g *kvdpb.Merge, step mergeStep) error {
	left, _ := m.replicas.get(g.Left)
	right, _ := m.replicas.get(g.Right)
	desc := m.placement.described(g.Right)
	if desc == nil || left == nil && step != mergeTellSurrendered {
		return errors.New("a replica has gone")
	}
	switch step {
	case mergeTellDone:
		done := &kvdpb.MergeDone{Left: g.Left, Attempt: g.Attempt}
		if right != nil {
			done.RightIndex, _ = right.Applied()
		}
		return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeDone{MergeDone: done}})
	case mergeAbsorb:
		return left.Absorb(ctx, g.Attempt)
	case mergeDiscard:
		return left.Discard(ctx, g.Attempt)
	case mergeBegin:
		return left.AbsorbBegin(ctx, g.Attempt, g.Generation, desc)
	case mergeTellAborted:
		return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeAborted{
			MergeAborted: &kvdpb.MergeAborted{Left: g.Left, Attempt: g.Attempt}}})
	}
	if right == nil {
		return errors.New("a replica has gone")
	}
	switch step {
	case mergeCopyAhead:
		size, err := right.MergeBytes()
		if err != nil {
			return err
		}
		if size > MergeLimit {
			return fmt.Errorf("shard %d: %w: it takes about %d MiB of the %d that a merge copies", g.Right, shard.ErrTooLargeToMerge, size>>20, MergeLimit>>20)
		}
		return left.CopyAhead(ctx, right, g.Attempt, MergeLimit, func() bool {
			now := m.placement.described(g.Left).GetMerge()
			return now.GetAttempt() == g.Attempt && now.GetPhase() == kvdpb.Merge_COPYING
		})
	case mergeFreeze:
		return right.Freeze(ctx, g.Attempt, g.Left, desc)
	case mergeCopy:
		return left.CopyFrom(ctx, right, g.Attempt, MergeLimit)
	case mergeSurrender:
		return right.Surrender(ctx, g.Attempt)
	case mergeTellSurrendered:
		return m.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_MergeSurrendered{
			MergeSurrendered: &kvdpb.MergeSurrendered{Left: g.Left, Attempt: g.Attempt}}})
	case mergeUnfreeze:
		return right.Unfreeze(ctx, g.Attempt)
	}
	return fmt.Errorf("unknown step %q", step)
}
