package main

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// maxPending bounds the operations in flight, and thus the load generator's memory.
const maxPending = 50_000

// An operation sends one or more requests. Each call gets a different number n.
type operation func(ctx context.Context, n int) error

// generator runs operations with a deadline, and never retries them.
type generator struct {
	do       operation
	deadline time.Duration
	started  atomic.Int64
}

func (g *generator) run(ctx context.Context, due time.Time) error {
	ctx, cancel := context.WithDeadline(ctx, due.Add(g.deadline))
	defer cancel()
	return g.do(ctx, int(g.started.Add(1)))
}

// closedLoop returns the successful operations per second of clients that each run one operation
// at a time.
func (g *generator) closedLoop(ctx context.Context, clients int, duration time.Duration) float64 {
	var succeeded atomic.Int64
	var wg sync.WaitGroup
	began := time.Now()
	for range clients {
		wg.Go(func() {
			for ctx.Err() == nil && time.Since(began) < duration {
				if g.run(ctx, time.Now()) == nil {
					succeeded.Add(1)
				}
			}
		})
	}
	wg.Wait()
	return float64(succeeded.Load()) / time.Since(began).Seconds()
}

// A loadPhase is a period with a constant rate of new operations.
type loadPhase struct {
	rate     float64 // per second
	duration time.Duration
	begin    func()       // optional
	into     *phaseResult // nil if the phase is not measured
}

// phaseResult holds the measurements of one [loadPhase].
type phaseResult struct {
	// goodput is the rate of operations that succeeded during the phase, whenever they started.
	goodput float64
	// The other fields describe the operations that were due in the phase. Latency counts from the
	// due time, and a failure counts as the full deadline. lag is the generator's own delay.
	latency, lag histogram
	failed       int
}

// openLoop starts operations on schedule, whether or not earlier ones have finished. It does not
// pause between phases, so a backlog carries over.
func (g *generator) openLoop(ctx context.Context, phases []loadPhase) {
	windows := make([]window, len(phases))
	at := time.Now()
	for i, p := range phases {
		windows[i] = window{at, at.Add(p.duration)}
		at = windows[i].end
	}
	var mu sync.Mutex
	run := func(due time.Time, into *phaseResult) {
		lag := time.Since(due)
		err := g.run(ctx, due)
		now := time.Now()
		mu.Lock()
		defer mu.Unlock()
		for i, p := range phases {
			if err == nil && p.into != nil && windows[i].holds(now) {
				p.into.goodput += 1 / p.duration.Seconds()
			}
		}
		if into == nil {
			return
		}
		if err != nil {
			into.failed++
			now = due.Add(g.deadline)
		}
		into.lag.add(lag)
		into.latency.add(now.Sub(due))
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	pending := make(chan struct{}, maxPending)
	for i, p := range phases {
		if p.begin != nil {
			p.begin()
		}
		every := time.Duration(float64(time.Second) / p.rate)
		for due := windows[i].start; windows[i].holds(due) && ctx.Err() == nil; due = due.Add(every) {
			time.Sleep(time.Until(due))
			pending <- struct{}{} // a wait ends within one deadline, and counts as lag
			wg.Go(func() {
				run(due, p.into)
				<-pending
			})
		}
	}
}
