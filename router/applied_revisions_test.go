package router

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/shard"
)

func TestRevisionRunsMatchASet(t *testing.T) {
	for seed := range uint64(50) {
		rng := rand.New(rand.NewPCG(seed, 0))
		var runs revisionRuns
		set := map[int64]bool{}
		for range 100 {
			revision := 1 + rng.Int64N(2*maxRuns)
			runs, set[revision] = runs.with(revision), true
			from := rng.Int64N(2 * maxRuns)
			want := from
			for set[want+1] {
				want++
			}
			require.Equal(t, want, runs.extend(from), "seed %d: %v", seed, runs)
		}
	}
}

func TestRevisionRunsDropTheOldest(t *testing.T) {
	var runs revisionRuns
	for i := range int64(maxRuns + 1) {
		runs = runs.with(2 * (i + 1))
	}
	require.Len(t, runs, maxRuns)
	require.EqualValues(t, 1, runs.extend(1))
	require.EqualValues(t, 4, runs.extend(3))
}

func TestSerializableReadWithoutQuorumSeesAppliedWritesOfOtherShards(t *testing.T) {
	for sole, keys := range map[bool]int{true: 2, false: 1} {
		w, gateway := behindFloor(t)
		gateway.router.Applied([]shard.Event{{Revision: w.rev, Sole: sole}})
		gateway.setDown(1, true)
		require.Len(t, listAtFloor(t, gateway, w.rev).Kvs, keys, "a cross-shard transaction may be incomplete")
	}
}
