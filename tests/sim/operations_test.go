package sim

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

var operationSeeds = flag.Uint64("operation-seeds", 6, "number of random clusters in which the scheduler's operations are checked")

// audited is a world with limited disks, in which each step of the scheduler is checked.
type audited struct {
	*World
	t    *testing.T
	disk int64
	// left holds the placements that shards have left since the cluster last changed.
	left map[string]bool
	// measured is the last measurement of space, which is valid for the versions in measuredAt.
	measured   *replication.Space
	measuredAt [2]uint64
}

func newAudited(t *testing.T, cfg Config, disk int64) *audited {
	w, err := New(cfg)
	require.NoError(t, err)
	a := &audited{World: w, t: t, disk: disk, left: map[string]bool{}}
	w.space, w.onStep = a.measureSpace, a.check
	return a
}

// measureSpace counts a copy in full from its start.
func (a *audited) measureSpace(bool) *replication.Space {
	at := [2]uint64{a.index, uint64(a.livenessVersion)}
	if a.measured != nil && at == a.measuredAt {
		return a.measured
	}
	s := replication.NewSpace()
	a.measured, a.measuredAt = s, at
	for _, m := range a.members {
		if m.up {
			s.Disks[m.id] = replication.Disk{Total: a.disk, Free: a.disk}
		}
	}
	for id, d := range a.state.Shards {
		s.Shards[id] = int64(a.shard(id).bytes)
		for _, r := range d.Replicas {
			if a.alive(r.Member) {
				s.Disks[r.Member], s.Held[replication.Copy{Shard: id, Member: r.Member}] = s.Disks[r.Member].With(s.Shards[id]), s.Shards[id]
			}
		}
	}
	return s
}

func (a *audited) check(step scheduler.Step) {
	add := step.Command.GetAddReplica()
	if add == nil {
		return
	}
	what := fmt.Sprintf("at %v: %s: %s", a.now, step.Operation.What, step.Operation.Reason)
	after := a.measureSpace(true).Disks[add.Member].With(int64(a.shard(add.Shard).bytes))
	require.GreaterOrEqual(a.t, after.Free, a.disk/10, "a step uses the space that is kept for writes %s", what)
	d := a.state.Shard(add.Shard)
	before := voters(d, nil)
	next := slices.DeleteFunc(append(slices.Clone(before), add.Member), func(m uint64) bool { return m == d.ReplicaByID(add.Replaces).GetMember() })
	placement := func(members []uint64) string { return fmt.Sprint(add.Shard, slices.Sorted(slices.Values(members))) }
	if step.Operation.Kind != scheduler.Merge { // a merge is a new goal
		require.False(a.t, a.left[placement(next)], "a step is undone %s", what)
	}
	a.left[placement(before)] = true
}

// change changes the cluster, and runs until the scheduler has been quiet for longer than any of
// its delays. Every operation must then have finished, or say why it cannot.
func (a *audited) change(do func()) {
	clear(a.left)
	do()
	for began := a.now; a.now-max(a.counts.LastDecision, began) < 5*time.Minute || len(a.changes) > 0 && a.anyCopying(); a.Run(a.now + time.Minute) {
		require.Less(a.t, a.now-began, 6*time.Hour, "the cluster does not settle")
	}
	waiting := 0
	for _, op := range a.scheduler.List(a.snapshot(), a.now).Operations {
		require.NotEmpty(a.t, op.Waiting, "%s has not finished", op.What)
		require.NotContains(a.t, op.Waiting, "about to start", op.What)
		require.NotContains(a.t, op.Waiting, "running", "%s waits although nothing is running", op.What)
		waiting += len(op.Shards)
	}
	require.GreaterOrEqual(a.t, waiting, min(a.samples[len(a.samples)-1].Under, 100), "a missing replica is not reported")
	require.Empty(a.t, a.Rejections())
}

func (a *audited) anyCopying() bool {
	return slices.ContainsFunc(a.changes, func(c *change) bool { return c.shard.owner != 0 })
}

// merge submits the merge of the i-th shard and its right neighbor.
func (a *audited) merge(i int) *scheduler.Operation {
	live := a.currentView().Map.Live()
	op, err := a.scheduler.Merge(live[i].Shard, live[i+1].Shard, a.now)
	require.NoError(a.t, err)
	return op
}

func TestMergeWithSlowCopiesMovesEachReplicaOnce(t *testing.T) {
	a := newAudited(t, Config{Seed: seed, Members: 6, Shards: 2, Bandwidth: mib, Sample: time.Minute,
		Settings: &kvdpb.ClusterSettings{Replicas: new(uint32(3))}, Load: func(time.Duration) Load { return Load{Bytes: 200 * mib} }}, gigabyte)
	var op *scheduler.Operation
	a.change(func() { op = a.merge(0) })
	require.True(t, op.Ended)
	require.NoError(t, op.Err)
	require.Equal(t, 1, a.currentView().Map.Len())
	require.Equal(t, 3, a.counts.Moves)
}

// Each cluster has slow copies and disks that are up to three fifths full. It goes through merges,
// the outage of a zone, the return of that zone, growth, and the removal of a member.
func TestEveryOperationIsSafeLastsAndFinishesOrSaysWhyNot(t *testing.T) {
	for seed := range *operationSeeds {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 1))
			members := pick(seed%50 == 0, 200, 6+rng.IntN(20))
			shards := members * (2 + rng.IntN(2))
			const shardBytes = 100 * mib
			disk := int64(float64(3*shards*shardBytes/members) / (0.3 + 0.3*rng.Float64()))
			a := newAudited(t, Config{Seed: seed, Members: members, Zones: 3, Shards: shards, Bandwidth: 4 * mib, Sample: time.Minute,
				Settings: &kvdpb.ClusterSettings{Replicas: new(uint32(3)), RepairAfterSeconds: new(uint32(120))},
				Load:     func(time.Duration) Load { return Load{Bytes: float64(shards) * shardBytes} }}, disk)
			a.change(func() {})

			var merges []*scheduler.Operation
			a.change(func() { merges = append(merges, a.merge(0), a.merge(2+rng.IntN(shards-3))) })
			for _, op := range merges {
				require.True(t, op.Ended, op.What)
				if op.Err != nil {
					require.ErrorContains(t, op.Err, "lacks the space")
				}
			}

			var zone []uint64
			for id := 1 + rng.Uint64N(3); id <= uint64(members); id += 3 {
				zone = append(zone, id)
			}
			a.change(func() { a.Kill(zone...) })
			a.change(func() { a.Restart(zone...) })
			a.change(func() { require.NoError(t, a.Join(3)) })
			a.change(func() { require.NoError(t, a.Remove(uint64(members))) })
		})
	}
}

func TestIdleShardsAreMergedWithSlowCopies(t *testing.T) {
	a := newAudited(t, Config{Seed: seed, Members: 9, Zones: 3, Shards: 24, Bandwidth: mib / 50, Sample: time.Minute,
		Settings: &kvdpb.ClusterSettings{Replicas: new(uint32(3)), MergeSmall: new(true), MergeAfterSeconds: new(uint32(60))},
		Load:     func(time.Duration) Load { return Load{Bytes: 12 * mib} }}, gigabyte)
	// A completed merge changes the cluster, because fewer replicas are left to spread.
	shards := 24
	a.onStep = func(step scheduler.Step) {
		if now := a.view.Map.Len(); now < shards {
			shards = now
			clear(a.left)
		}
		a.check(step)
	}
	a.change(func() {})
	require.Equal(t, 1, a.currentView().Map.Len())
}
