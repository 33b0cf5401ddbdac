package chaos

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/internal/contention"
)

var (
	stressDuration = flag.Duration("duration", 0, "how long TestStress runs random mixes after the fixed ones")
	stressSeed     = flag.Uint64("seed", 0, "run only the round of TestStress with this seed")
	stressSpread   = flag.Bool("spread", false, "spread the shard owners over three members in every round of TestStress")
)

// TestStress looks for data races. It runs competing clients during splits, merges and ownership
// transfers, against members that were built with the race detector and with assertions enabled.
func TestStress(t *testing.T) {
	binary := os.Getenv("KVD_TEST_RACE_BIN")
	if binary == "" {
		t.Skip("run make stress")
	}
	// With more threads than cores, the kernel preempts the members at arbitrary instructions.
	t.Setenv("GOMAXPROCS", fmt.Sprint(4*runtime.NumCPU()))
	t.Setenv("GORACE", "halt_on_error=1")
	if *stressSeed != 0 {
		stress(t, binary, *stressSeed)
		return
	}
	for i := range contention.Fixed {
		stress(t, binary, uint64(i+1))
	}
	for began := time.Now(); time.Since(began) < *stressDuration; {
		stress(t, binary, rand.Uint64())
	}
}

// stress runs one round of the stress test, and ends the test if the round fails. The seeds 1 to
// len(contention.Fixed) select the predefined request mixes, and other seeds generate a random mix.
func stress(t *testing.T, binary string, seed uint64) {
	mix := contention.Random(rand.New(rand.NewPCG(seed, 3)))
	if seed-1 < uint64(len(contention.Fixed)) {
		mix = contention.Fixed[seed-1]
	}
	if *stressSpread {
		mix.Spread, mix.OneMember = true, false
	}
	t.Logf("seed %d: %+v", seed, mix)
	cfg := Config{
		Binary: binary, Seed: seed, Faults: 6 * time.Second, Recovery: time.Minute, spread: mix.Spread,
		Only: []string{"split", "merge", "transfer", "move-leader", "compact"},
		Args: []string{"--initial-split-keys=k05,k10,k20,k30,k35"},
	}
	members := 3
	if mix.OneMember {
		members, cfg.Only = 1, []string{"split", "merge", "compact"}
	}
	var succeeded int64
	result, err := runWith(t.Context(), cfg, members, func(ctx context.Context, r *round, stop <-chan struct{}) error {
		sequencer, err := r.sequencer(ctx)
		if err != nil {
			return err
		}
		var conns []contention.Connection
		for i, m := range r.cluster.Members {
			if m == sequencer || !mix.AtSequencer {
				conns = append(conns, contention.Connection{Member: m.Name, Client: r.plain[i]})
			}
		}
		succeeded, err = contention.Run(ctx, r.traffic, conns, mix, seed, stop)
		return err
	})
	if err != nil {
		// The error can be hundreds of lines long, and some CI systems keep only the last few.
		t.Log(err)
		t.Fatalf("repeat with make stress ARGS='-seed=%d -spread=%t': %.900s", seed, *stressSpread, summary(err))
	}
	require.Positive(t, succeeded, "no action of the competing clients succeeded")
	t.Logf("%d actions succeeded; history: %+v", succeeded, result.Report)
}

// summary returns an error's text on one line, from a member's crash report on if there is one.
func summary(err error) string {
	text := strings.Join(strings.Fields(err.Error()), " ")
	if _, crash, ok := strings.Cut(text, " printed "); ok {
		return strings.ReplaceAll(crash, "github.com/kvd-io/kvd/", "")
	}
	return text
}
