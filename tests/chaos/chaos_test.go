package chaos

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestClusterRecoversFromFaultsInjectedOneAtATime runs one short round of fault injection for each
// group of faults, such as kills, pauses and network faults. `make soak` runs many more rounds.
func TestClusterRecoversFromFaultsInjectedOneAtATime(t *testing.T) {
	if testing.Short() {
		t.Skip("rounds take half a minute each")
	}
	bin := testcluster.Kvd.Path(t)
	for _, c := range []struct {
		name   string
		seed   uint64
		faults []string
	}{
		{"Losses", 3, []string{"kill-owner", "kill-sequencer", "kill-anchor", "kill-any", "kill-all", "lag", "compact"}},
		{"Pauses", 4, []string{"pause-owner", "pause-sequencer", "pause-anchor", "pause-short", "stutter", "split"}},
		{"Networks", 5, []string{"isolate-owner", "isolate-sequencer", "isolate-anchor", "cut-pair", "one-way", "deaf", "mute", "delay", "loss", "reset"}},
		{"Damage", 6, []string{"damage", "kill-owner", "pause-short", "transfer"}},
		{"HandOvers", 8, []string{"restart-owner", "restart-sequencer", "transfer", "split", "merge", "move", "rebuild", "compact"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			// `make soak` checks the recovery time on an idle machine; here the cluster only has to
			// recover.
			cfg := Config{Binary: bin, Seed: c.seed, Only: c.faults, Faults: 8 * time.Second, Recovery: time.Minute, Log: t.Logf}
			result, err := Run(t.Context(), cfg)
			require.NoError(t, err)
			if result.Report.Succeeded < minResponses || result.Watches < minWatches || len(result.Held) == 0 {
				t.Errorf("the round says little: %+v", result)
			}
		})
	}
}

// TestFaultPlanDependsOnlyOnSeed checks that the same seed always produces the same sequence of
// faults, and that another seed produces a different one.
func TestFaultPlanDependsOnlyOnSeed(t *testing.T) {
	plan := func(seed uint64) (names []string) {
		p, err := makePlan(Config{Faults: time.Minute}, rand.New(rand.NewPCG(seed, 1)))
		require.NoError(t, err)
		for _, s := range p {
			names = append(names, s.fault.name+s.hold.String()+s.calm.String())
		}
		return names
	}
	if a, b := plan(1), plan(1); !slices.Equal(a, b) || slices.Equal(a, plan(2)) {
		t.Error("plans do not follow from seeds")
	}
	if _, err := makePlan(Config{Faults: time.Minute, Only: []string{"no such fault"}}, rand.New(rand.NewPCG(1, 1))); err == nil {
		t.Error("an unknown fault was planned")
	}
}
