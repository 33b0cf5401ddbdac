package operator

import (
	"flag"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

var (
	seedFlag     = flag.Uint64("seed", 0, "do the one round with this `seed`; 0 means fresh seeds")
	durationFlag = flag.Duration("duration", 0, "go on with fresh seeds for so long; 0 means the short rounds of CI")
	roundFlag    = flag.Duration("round", 40*time.Second, "how long the operator goes on in each round")
	cargoFlag    = flag.Int("cargo", 24, "how many `megabytes` the shards hold at the beginning; a member that is away misses a quarter of that")
	faultsFlag   = flag.Int("faults", 0, "how many things may happen at once, 1 or 2; 0 lets the seed decide, 2 in one of four rounds")
	stepsFlag    = flag.String("steps", "", "only these `steps`, separated by commas")
)

// shortRounds are the seeds that CI runs. Both rounds upgrade from the last release, and the
// first also injects two faults at once.
var shortRounds = []uint64{17, 19}

// TestClusterSurvivesRandomOperatorActionsAndFaults runs rounds of simulated operator actions and
// faults (see the package documentation). A seed determines everything in a round except timing.
func TestClusterSurvivesRandomOperatorActionsAndFaults(t *testing.T) {
	released, _ := testcluster.Released(t, testcluster.LastRelease(t))
	play := func(seed uint64) bool {
		return t.Run(name(seed), func(t *testing.T) {
			g := newGame(t, seed, testcluster.Kvd.Path(t), testcluster.Kvctl.Path(t))
			g.released = released
			if err := g.play(); err != nil {
				t.Fatalf("%v\nto play it again: make operator ARGS='%s'", err, g.again())
			}
		})
	}
	switch {
	case *seedFlag != 0:
		play(*seedFlag)
	case *durationFlag > 0:
		for began := time.Now(); time.Since(began) < *durationFlag && play(rand.Uint64N(1e9)); {
		}
	default:
		for _, seed := range shortRounds {
			play(seed)
		}
	}
}
