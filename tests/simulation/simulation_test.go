package simulation

import (
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap/zapcore"

	"github.com/kvd-io/kvd/tests/internal/whole"
)

// TestRound runs one simulation. The program in tests/simulation/run passes the seed and the
// scenario in environment variables.
func TestRound(t *testing.T) {
	if !whole.Available {
		t.Skip("the simulator needs its own build: run make simulate")
	}
	seed, err := strconv.ParseUint(os.Getenv("KVD_SIM_SEED"), 10, 64)
	require.NoError(t, err)
	level, err := zapcore.ParseLevel(os.Getenv("KVD_SIM_LOG_LEVEL"))
	require.NoError(t, err)
	story := func(w *whole.World) { playHosts(w, seed) }
	only := os.Getenv("KVD_SIM_ONLY")
	if i := slices.IndexFunc(scenarios, func(c scenario) bool { return c.name == only }); i >= 0 {
		story = func(w *whole.World) { scenarios[i].play(w, seed) }
	} else if only != hostsScenario {
		p, err := newPlan(seed, strings.FieldsFunc(only, func(r rune) bool { return r == ',' }))
		require.NoError(t, err)
		story = p.play
	}
	whole.Run(t, whole.Options{
		Seed: seed, Mistake: os.Getenv("KVD_SIM_MISTAKE"), LogLevel: level, Stacks: os.Getenv("KVD_SIM_STACKS") == "1", Limit: time.Hour,
	}, story)
}

func TestRandomPlansCoverAllFeaturesOperationsAndFaults(t *testing.T) {
	unused := map[string]bool{}
	for _, name := range allNames() {
		unused[name] = true
	}
	for seed := range uint64(100) {
		p, err := newPlan(seed, nil)
		require.NoError(t, err)
		for _, name := range p.names() {
			delete(unused, name)
		}
	}
	require.Empty(t, unused)
}

func TestRandomPlansCoverAllClusterSizes(t *testing.T) {
	sizes := map[int]bool{}
	for seed := range uint64(300) {
		p, err := newPlan(seed, nil)
		require.NoError(t, err)
		sizes[p.initialMembers] = true
	}
	require.Equal(t, []int{1, 3, 4, 5, 6, 7, 8, maxInitialMembers}, slices.Sorted(maps.Keys(sizes)))
}

func TestSimulationPlanCanBeRestrictedToNamedFaultsAndFeatures(t *testing.T) {
	p, err := newPlan(1, []string{"pause", "merge", "tenant"})
	require.NoError(t, err)
	require.Equal(t, []string{"tenant", "merge", "pause"}, p.names())
	p, err = newPlan(1, []string{"members=8", "tenant"})
	require.NoError(t, err)
	require.Equal(t, 8, p.initialMembers)
	require.False(t, p.has(tenantFeature), "not every host would run a member of the tenant")
	_, err = newPlan(1, []string{"members=10"})
	require.ErrorContains(t, err, `"10" is not a cluster size`)
	_, err = newPlan(1, []string{"earthquake"})
	require.ErrorContains(t, err, `"earthquake"`)
}
