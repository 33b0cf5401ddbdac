package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/kvd-io/kvd/tests/internal/whole/overlay"
)

const (
	// CI runs seeds 1 to gateSeeds. It runs the first repeatedSeeds of them twice, to check
	// determinism.
	gateSeeds     = 24
	repeatedSeeds = 4
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "simulate:", err)
		os.Exit(1)
	}
}

func run() (err error) {
	var s simulator
	seed := flag.Uint64("seed", 0, "replay this seed and print its log")
	gate := flag.Bool("gate", false, "run the fixed seeds, and check that seeds repeat")
	mistakes := flag.Bool("mistakes", false, "put known bugs back one at a time, and check that fresh seeds find them")
	duration := flag.Duration("duration", 10*time.Minute, "how long to start fresh seeds")
	seeds := flag.Int("seeds", 0, "run this many fresh seeds, however long they take")
	budget := flag.Duration("budget", 5*time.Minute, "CPU time in which each known bug must be found")
	cover := flag.Bool("cover", false, "measure statement coverage; this build gives a seed a different run")
	flag.StringVar(&s.mistake, "mistake", "", "known bug to put back; with -mistakes, a comma-separated list (default all)")
	flag.StringVar(&s.only, "only", "", "comma-separated features, operations and faults to use instead of a random subset, or a scenario")
	flag.StringVar(&s.logLevel, "log-level", "info", "log level of the members; another level may change the run")
	flag.BoolVar(&s.stacks, "stacks", false, "print the stacks of all goroutines when a seed fails")
	flag.IntVar(&s.parallel, "parallel", runtime.GOMAXPROCS(0), "number of seeds to run at a time")
	flag.Parse()
	if flag.NArg() > 0 || s.parallel < 1 {
		return fmt.Errorf("invalid arguments %q; see -help", os.Args[1:])
	}
	s.source, err = os.Getwd()
	if *cover {
		s.coverage = &coverage{runs: map[string]int{}}
		s.source, err = copySource()
	}
	switch {
	case err != nil:
	case *mistakes:
		return s.findMistakes(*budget)
	case s.mistake != "":
		_, err = s.buildWithMistakes()
	default:
		s.binary, err = s.build("simulation", overlay.New())
	}
	switch {
	case err != nil:
		return err
	case *seed != 0:
		return s.replay(*seed)
	case *gate:
		return errors.Join(s.gate(), s.gateScenarios())
	}
	next, end := freshSeeds(), time.Now().Add(*duration)
	started := 0
	return s.runAll(func() (uint64, bool) {
		seed := next()
		if started++; started == 1 {
			fmt.Printf("Running consecutive seeds from %d.\n", seed)
		}
		return seed, started <= *seeds || *seeds == 0 && time.Now().Before(end)
	}, nil)
}

// freshSeeds returns consecutive seeds from a random start.
func freshSeeds() func() uint64 {
	seed := 1e9 + rand.Uint64N(8e9)
	return func() uint64 { seed++; return seed }
}

func (s simulator) replay(seed uint64) error {
	o, err := s.run(seed)
	if err != nil {
		return err
	}
	_, _ = os.Stdout.Write(o.log)
	if o.Failure != "" {
		return fmt.Errorf("seed %d failed: %s", seed, o.Failure)
	}
	fmt.Printf("Seed %d passed: %v of virtual time in %v of CPU time.\n", seed, o.Virtual.Round(time.Second), o.cpu.Round(time.Millisecond))
	return nil
}

func (s simulator) gate() error {
	started, hashes := uint64(0), map[uint64]string{}
	next := func() (uint64, bool) {
		started++
		return (started-1)%gateSeeds + 1, started <= gateSeeds+repeatedSeeds
	}
	return s.runAll(next, func(o *outcome) {
		if first, ran := hashes[o.seed]; ran && first != o.Hash && o.Failure == "" {
			o.Failure = fmt.Sprintf("two runs differ (hashes %s and %s): something that the seed does not decide affects the members", first, o.Hash)
		}
		hashes[o.seed] = o.Hash
	})
}

// runAll runs one simulation for each seed that the function next returns. It reports the
// simulations that fail, and prints totals. The optional function check is called with each
// outcome, and may mark it as failed.
func (s simulator) runAll(next func() (uint64, bool), check func(*outcome)) error {
	var runs, failed int
	var cpu, virtual time.Duration
	counts, reported := map[string]int{}, time.Now()
	progress := func() {
		fmt.Printf("%d runs, %d failed: %v of virtual time in %v of CPU time\n", runs, failed, virtual.Round(time.Second), cpu.Round(time.Second))
		reported = time.Now()
	}
	err := s.runMany(next, func(o outcome) error {
		runs, cpu, virtual = runs+1, cpu+o.cpu, virtual+o.Virtual
		for name, n := range o.Counts {
			counts[name] += n
		}
		if check != nil {
			check(&o)
		}
		if o.Failure != "" {
			failed++
			return s.report(o)
		}
		if time.Since(reported) > time.Minute {
			progress()
		}
		return nil
	})
	progress()
	var totals []string
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		totals = append(totals, fmt.Sprintf("%s: %d", name, counts[name]))
	}
	fmt.Println(strings.Join(totals, ", "))
	if err == nil && s.coverage != nil {
		err = s.coverage.report()
	}
	if err == nil && failed > 0 {
		err = fmt.Errorf("%d of %d runs failed", failed, runs)
	}
	return err
}
