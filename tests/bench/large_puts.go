package main

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"
)

const (
	// A steady put starts every steadyInterval, even if earlier ones are still waiting, so that a
	// stall weighs on the percentiles in proportion to its length.
	steadyInterval = 10 * time.Millisecond
	maxSteadyPuts  = 1000
	steadyBytes    = 1 << 10
)

// withPuts runs fn under steady puts, and records their latency. The keys are outside largePrefix,
// so the number of objects does not change. They belong to the first and the last shard.
func (l *largeRun) withPuts(ctx context.Context, name string, fn func() error) error {
	if _, err := l.cli.Put(ctx, "/a/steady", ""); err != nil { // wait for any failover
		return err
	}
	var (
		mu      sync.Mutex
		latency histogram
		failed  int
		puts    sync.WaitGroup
	)
	slots := make(chan struct{}, maxSteadyPuts)
	done, tick := make(chan error, 1), time.NewTicker(steadyInterval)
	defer tick.Stop()
	go func() { done <- fn() }()
	for n := 0; len(done) == 0; n++ {
		due := <-tick.C
		slots <- struct{}{}
		puts.Go(func() {
			defer func() { <-slots }()
			ctx, cancel := context.WithTimeout(ctx, putTimeout)
			defer cancel()
			_, err := l.cli.Put(ctx, fmt.Sprintf("/%c/steady/%d", "az"[n%2], n%maxSteadyPuts), strings.Repeat("v", steadyBytes))
			mu.Lock()
			defer mu.Unlock()
			latency.add(time.Since(due))
			if err != nil {
				failed++
			}
		})
	}
	puts.Wait()
	if err := <-done; err != nil {
		return err
	}
	l.record("put p99 "+name+", ms", milliseconds(latency.quantile(0.99)))
	l.record("failed puts "+name, float64(failed))
	return nil
}
