package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
)

// step is one entry in the sequence of faults that a round injects (its plan).
type step struct {
	fault *fault
	// calm is the pause before the fault, and hold is the fault's duration.
	calm, hold time.Duration
	seed       uint64
	// overlap is a second fault that is injected while this one is active, or nil.
	overlap *step
}

// has reports whether the step includes the named fault.
func (s *step) has(name string) bool {
	return s != nil && (s.fault.name == name || s.overlap.has(name))
}

// makePlan chooses a random sequence of faults that lasts about cfg.Faults in total.
func makePlan(cfg Config, rng *rand.Rand) ([]step, error) {
	var from []*fault
	for i := range faults {
		if len(cfg.Only) == 0 || slices.Contains(cfg.Only, faults[i].name) {
			from = append(from, &faults[i])
		}
	}
	if len(from) == 0 || len(cfg.Only) > len(from) {
		return nil, fmt.Errorf("chaos: not all of %q are faults; there are %q", cfg.Only, Names())
	}
	choose := func() step {
		f := from[rng.IntN(len(from))]
		return step{fault: f, seed: rng.Uint64(), calm: time.Duration(rng.IntN(900)) * time.Millisecond,
			hold: f.hold[0] + time.Duration(rng.Int64N(int64(f.hold[1]-f.hold[0])+1))}
	}
	var plan []step
	for total := time.Duration(0); total < cfg.Faults; {
		s := choose()
		total += s.calm + s.hold
		if rng.IntN(3) == 0 {
			over := choose()
			over.hold = min(over.hold, s.hold)
			if !s.fault.disk || !over.fault.disk { // never overlap two disk faults, because a frozen disk cannot be filled
				s.overlap = &over
			}
		}
		plan = append(plan, s)
	}
	return plan, nil
}

// executeUnderLoad injects the planned faults. If the test has a custom workload (r.load), it runs
// that workload at the same time.
func (r *round) executeUnderLoad(ctx context.Context, plan []step, result *Result) error {
	if r.load == nil {
		return r.execute(ctx, plan, result)
	}
	stop, stopped := make(chan struct{}), make(chan error)
	go func() { stopped <- r.load(ctx, r, stop) }()
	// Run the workload without faults at first, to exercise the parallel commit protocol.
	// Cross-shard transactions use that protocol while one member owns all shards. That holds only
	// until the first ownership transfer.
	timeutil.Sleep(ctx, r.cfg.Faults/2)
	err := r.execute(ctx, plan, result)
	close(stop)
	return errors.Join(err, <-stopped)
}

// execute runs the plan. It heals all faults before it returns, even after an error.
func (r *round) execute(ctx context.Context, plan []step, result *Result) error {
	var errs []error
	for i := range plan {
		if err := errors.Join(timeutil.Wait(ctx, plan[i].calm), r.inject(ctx, &plan[i], result)); err != nil {
			errs = append(errs, err)
			break
		}
	}
	r.cluster.Network.Heal()
	if r.disk != nil {
		errs = append(errs, r.disk.Thaw())
	}
	for _, m := range r.cluster.Members {
		if m.Running() {
			errs = append(errs, m.Resume())
		}
		errs = append(errs, r.start(m))
	}
	return errors.Join(errs...)
}

func (r *round) inject(ctx context.Context, s *step, result *Result) error {
	name := s.fault.name
	heal, err := s.fault.inject(ctx, r, rand.New(rand.NewPCG(s.seed, 0)))
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	r.note("%s for %v", name, s.hold.Round(time.Millisecond))
	begin := time.Now()
	var errs []error
	if s.overlap != nil {
		errs = append(errs, timeutil.Wait(ctx, (s.hold-s.overlap.hold)/2), r.inject(ctx, s.overlap, result))
	}
	errs = append(errs, timeutil.Wait(ctx, s.hold-time.Since(begin)))
	if heal != nil {
		errs = append(errs, heal(ctx))
	}
	result.Held[name] += time.Since(begin)
	return errors.Join(errs...)
}
