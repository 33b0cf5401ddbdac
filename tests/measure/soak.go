package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/tests/chaos"
	"github.com/kvd-io/kvd/tests/cluster"
)

// soak runs the fault injection test of package chaos repeatedly, each time with a new random seed.
// At the first failure, it stops and prints the seed and the directory that holds the logs and the
// recorded history.
func soak(opts *cluster.Options) func(context.Context) error {
	var cfg chaos.Config
	duration := flag.Duration("duration", 10*time.Minute, "how long to start new rounds")
	flag.DurationVar(&cfg.Faults, "round", 30*time.Second, "how long to inject faults in each round")
	seed := flag.Uint64("seed", 0, "replay the round with this seed; 0 means random seeds")
	rounds := flag.Int("rounds", 0, "number of rounds; 0 means until -duration has passed, or one with -seed")
	only := flag.String("faults", "", "inject only these comma-separated `faults`: "+strings.Join(chaos.Names(), ","))
	verbose := flag.Bool("v", false, "print each fault")
	return func(ctx context.Context) error {
		cfg.Binary, cfg.Args = opts.Binary, opts.Args
		replay := fmt.Sprint("-v -round ", cfg.Faults)
		if *only != "" {
			cfg.Only, replay = strings.Split(*only, ","), replay+" -faults "+*only
		}
		if *verbose {
			cfg.Log = func(format string, args ...any) { fmt.Printf("  "+format+"\n", args...) }
		}
		if *seed != 0 && *rounds == 0 {
			*rounds = 1
		}
		active, passed, began := map[string]time.Duration{}, 0, time.Now()
		defer func() {
			fmt.Printf("%d rounds without a violation in %v; faults were active for:\n", passed, since(began))
			for _, name := range slices.Sorted(maps.Keys(active)) {
				fmt.Printf("  %-20s %v\n", name, active[name].Round(100*time.Millisecond))
			}
		}()
		for ; passed < *rounds || *rounds == 0 && time.Since(began) < *duration; passed++ {
			cfg.Seed = cmp.Or(*seed, rand.Uint64())
			started := time.Now()
			result, err := chaos.Run(ctx, cfg)
			if ctx.Err() != nil {
				return errors.New("interrupted")
			}
			for name, d := range result.Held {
				active[name] += d
			}
			if err != nil {
				return fmt.Errorf("round %d: %w\nto replay it: make soak ARGS='-seed %d %s'", passed+1, err, cfg.Seed, replay)
			}
			r := result.Report
			logf("round %d seed %d: %d operations (%d rejected, %d unknown of which %d happened), %d revisions, %d skipped, "+
				"%d leases that expired with keys, %d watches, %d faults, %v", passed+1, cfg.Seed, r.Operations, r.Refused, r.Unknown,
				r.Happened, r.Revisions, r.Skipped, r.Ended, result.Watches, len(result.Held), since(started))
			if result.OneShard {
				fmt.Println("  the server rejects cross-shard transactions, so clients used one key per transaction")
			}
			if result.Missing != "" {
				fmt.Println("  no disk faults:", result.Missing)
			}
		}
		return nil
	}
}
