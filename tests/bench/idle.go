package main

import (
	"context"
	"fmt"
	"strings"
	"time"
)

// idleTime is the minimum duration of an idle measurement.
const idleTime = 5 * time.Second

// idleSample is the CPU use of idle members, in thousandths of a core: the mean per member, and the
// use of the busiest member.
type idleSample struct{ each, busiest float64 }

// measureIdle measures the CPU use of members that have no clients.
func measureIdle(ctx context.Context, o *options, r *report, members int) error {
	real := *o
	real.systems = o.stores()
	real.direct, real.stock = false, true // there are no client requests
	systems, err := startAll(ctx, &real, members)
	if err != nil {
		return err
	}
	defer closeAll(systems)
	window := max(idleTime, o.load.duration)
	took, err := sampleRounds(ctx, o, systems, nil, func(_ int, s *system) (idleSample, error) { return s.idle(ctx, window) })
	if err != nil {
		return err
	}
	var b strings.Builder
	fmt.Fprintf(&b, "CPU of %d members without clients, with %d keys, in thousandths of a core over %v, medians of %d:\n\n",
		members, o.load.keys, window, o.pairs)
	b.WriteString(table(systems, took, []column[idleSample]{
		{"a member", func(s idleSample) float64 { return s.each }, true},
		{"the busiest", func(s idleSample) float64 { return s.busiest }, true},
	}))
	fmt.Println(b.String())
	r.more = append(r.more, b.String())
	return nil
}

// idle waits until the members have finished their background work, and then samples their CPU use.
func (s *system) idle(ctx context.Context, window time.Duration) (out idleSample, err error) {
	if err := s.settle(ctx); err != nil {
		return out, err
	}
	read := func() (all []time.Duration, err error) {
		for _, m := range s.cluster.Members {
			cpu, err := cpuClock(m.Pid())
			if err != nil {
				return nil, fmt.Errorf("%s: %w", m.Name, err)
			}
			all = append(all, cpu)
		}
		return all, nil
	}
	before, err := read()
	if err != nil {
		return out, err
	}
	began := time.Now()
	select {
	case <-time.After(window):
	case <-ctx.Done():
		return out, ctx.Err()
	}
	after, err := read()
	if err != nil {
		return out, err
	}
	took := time.Since(began)
	for i := range after {
		cores := 1000 * float64(after[i]-before[i]) / float64(took)
		out.each += cores / float64(len(after))
		out.busiest = max(out.busiest, cores)
	}
	return out, nil
}
