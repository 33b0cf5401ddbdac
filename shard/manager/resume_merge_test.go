package manager

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// This test crashes each member before each change that a merge makes to either log or to
// placement, with different owners. The merge must finish or be aborted, lose no write and leave no
// state behind.
func TestMergeFinishesOrAbortsAfterCrashAtAnyStep(t *testing.T) {
	for _, op := range []struct {
		name string
		// abortAt is the number of the state change (see effect) before which the test tries to
		// abort the merge, or zero for no abort.
		abortAt int
	}{{name: "merge"}, {"merge that is cancelled before the copy", 2}, {"merge that is cancelled in the copy", 4},
		{"merge that is cancelled when it is ready", 5}, {"merge that is cancelled when the shard is frozen", 6},
		{"merge that is cancelled when the copy is sealed", 7}} {
		t.Run(op.name, func(t *testing.T) {
			for _, owners := range [][2]int{{0, 0}, {0, 1}, {1, 0}} {
				whole := newMergeWorld(t, fmt.Sprintf("%s, owners %v", op.name, owners), owners)
				whole.abortAt = op.abortAt
				whole.settle()
				whole.check()
				require.Equal(t, op.abortAt == 0, whole.done, whole.name)
				require.Greater(t, whole.effects, 5)
				for at := 1; at <= whole.effects; at++ {
					for victim := range 3 {
						w := newMergeWorld(t, fmt.Sprintf("%s, owners %v, member %d crashes before effect %d", op.name, owners, victim, at), owners)
						w.abortAt, w.crashAt, w.victim = op.abortAt, at, victim
						w.settle()
						w.up[victim] = true
						w.settle()
						w.check()
						require.True(t, w.done || op.abortAt > 0, w.name)
					}
				}
			}
		})
	}
}

// mergeWorld models three members with replicas of two adjacent shards. It executes the steps from
// decideMerge one effect at a time.
type mergeWorld struct {
	t    *testing.T
	name string
	up   [3]bool
	// left and right are the replicated states of the two shards.
	left, right mergeLog
	merge       *kvdpb.Merge
	done        bool
	// acked counts the acknowledged writes to the right shard's keys. copied counts the writes in
	// the left shard's copy, and ahead the writes that completed copy passes have covered before
	// the freeze.
	acked, copied, ahead int

	effects, crashAt, victim, abortAt int
}

// mergeLog models a shard: its merge state, the number of writes that it holds, and its owner.
type mergeLog struct {
	state shardstate.MergeState
	holds int
	owner int
	epoch uint64
	// stopped is the epoch whose owner has stopped serving.
	stopped uint64
	dead    bool
}

func newMergeWorld(t *testing.T, name string, owners [2]int) *mergeWorld {
	w := &mergeWorld{t: t, name: name, up: [3]bool{true, true, true}}
	w.left.owner, w.left.epoch = owners[0], 1
	w.right.owner, w.right.epoch = owners[1], 1
	w.merge = &kvdpb.Merge{Attempt: 7, Left: 2, Right: 3, Phase: kvdpb.Merge_COPYING}
	return w
}

// effect makes a durable or externally visible change on behalf of a member, unless the member is
// down.
func (w *mergeWorld) effect(member int, do func()) bool {
	w.effects++
	if w.effects == w.crashAt {
		w.up[w.victim] = false
		w.elect()
	}
	if w.effects == w.abortAt && w.merge != nil && w.merge.Phase == kvdpb.Merge_COPYING {
		w.merge.Phase = kvdpb.Merge_ABORTING
	}
	if !w.up[member] {
		return false
	}
	do()
	return true
}

// elect replaces owners that are down. A new owner knows only the state in the log.
func (w *mergeWorld) elect() {
	for _, l := range []*mergeLog{&w.left, &w.right} {
		if !w.up[l.owner] {
			l.owner = slices.Index(w.up[:], true)
			l.epoch++
		}
	}
}

// write simulates a client write to whichever shard currently serves the keys.
func (w *mergeWorld) write() {
	switch {
	case w.done:
		w.left.holds++
	case w.right.state.Frozen == 0 && w.right.stopped != w.right.epoch:
		w.right.holds++
	default:
		return
	}
	w.acked++
}

func (w *mergeWorld) settle() {
	for range 200 {
		acted := false
		for member := range 3 {
			w.write()
			w.elect()
			if w.merge == nil || !w.up[member] {
				continue
			}
			v := mergeSituation{merge: w.merge, left: w.left.state, right: w.right.state,
				ownsLeft: w.left.owner == member, ownsRight: w.right.owner == member}
			if !v.ownsLeft && !v.ownsRight {
				continue
			}
			if step := decideMerge(v); step != "" {
				acted = true
				w.perform(member, step)
			}
		}
		if !acted {
			return
		}
	}
	w.t.Fatalf("%s: never comes to rest: %+v %+v %v", w.name, w.left, w.right, w.merge)
}

// log applies a change to a shard's log, if the member still owns the shard in the given epoch.
func (w *mergeWorld) log(l *mergeLog, member int, epoch uint64, do func()) bool {
	return w.effect(member, func() {
		if l.owner == member && l.epoch == epoch {
			do()
		}
	})
}

// perform models merger.perform.
func (w *mergeWorld) perform(member int, step mergeStep) {
	l, r, attempt := &w.left, &w.right, w.merge.Attempt
	leftEpoch, rightEpoch := l.epoch, r.epoch
	open := func() bool { return l.state.Absorbing == attempt && !l.state.Sealed }
	switch step {
	case mergeBegin:
		w.log(l, member, leftEpoch, func() {
			if l.state.Over < attempt {
				l.state.Absorbing = attempt
			}
		})
	case mergeCopyAhead:
		for pass := range 2 {
			seen := r.holds
			w.write()
			_ = w.log(l, member, leftEpoch, func() {
				if open() {
					w.copied = seen // the writes in this chunk and all earlier ones
				}
			}) && w.log(l, member, leftEpoch, func() {
				if open() {
					w.ahead, l.state.Ready = seen, pass == 1
				}
			})
		}
	case mergeFreeze:
		_ = w.log(r, member, rightEpoch, func() { r.stopped = rightEpoch }) && w.log(r, member, rightEpoch, func() {
			if r.state.Over < attempt && r.state.Frozen == 0 {
				require.True(w.t, l.state.Ready, w.name)
				r.state.Frozen = attempt
			}
		})
	case mergeCopy:
		w.log(l, member, leftEpoch, func() {
			if open() {
				require.LessOrEqual(w.t, w.ahead, r.holds, w.name)
				w.copied, l.state.Sealed = r.holds, true
			}
		})
	case mergeSurrender:
		w.log(r, member, rightEpoch, func() {
			if r.state.Frozen == attempt {
				r.state.Surrendered = true
			}
		})
	case mergeTellSurrendered:
		w.effect(member, func() { w.merge.Phase = kvdpb.Merge_SURRENDERED })
	case mergeAbsorb:
		require.True(w.t, r.state.Surrendered, "%s: absorbed what is another's", w.name)
		w.log(l, member, leftEpoch, func() {
			require.Equal(w.t, w.acked, w.copied, "%s: the copy lacks something", w.name)
			l.holds, w.done = l.holds+w.copied, true
			l.state.Absorbing, l.state.Sealed, l.state.Ready, l.state.Over = 0, false, false, attempt
			l.epoch++
		})
	case mergeTellDone:
		w.effect(member, func() { w.merge, r.dead = nil, true })
	case mergeUnfreeze:
		w.log(r, member, rightEpoch, func() {
			if !r.state.Surrendered {
				r.state.Frozen, r.state.Over = 0, attempt
				r.epoch++
			}
		})
	case mergeDiscard:
		require.Equal(w.t, attempt, r.state.Over, "%s: the copy goes before the shard is served again", w.name)
		w.log(l, member, leftEpoch, func() {
			l.state.Absorbing, l.state.Sealed, l.state.Ready, l.state.Over = 0, false, false, attempt
			w.copied, w.ahead = 0, 0
		})
	case mergeTellAborted:
		w.effect(member, func() { w.merge = nil })
	default:
		w.t.Fatalf("%s: unknown step %s", w.name, step)
	}
}

// check verifies the final state.
func (w *mergeWorld) check() {
	before := w.acked
	w.write()
	require.Greater(w.t, w.acked, before, "%s: nobody serves the keys", w.name)
	require.Nil(w.t, w.merge, w.name)
	require.Zero(w.t, w.left.state.Absorbing, w.name)
	require.Equal(w.t, uint64(7), w.left.state.Over, w.name)
	if w.done {
		require.True(w.t, w.right.dead, w.name)
		require.Equal(w.t, w.acked, w.left.holds, "%s: something is lost", w.name)
		return
	}
	require.Zero(w.t, w.right.state.Frozen, w.name)
	require.False(w.t, w.right.dead, w.name)
	require.Equal(w.t, w.acked, w.right.holds, "%s: something is lost", w.name)
}
