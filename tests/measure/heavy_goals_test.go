package main

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/kvd-io/kvd/tests/internal/load"
)

func TestOneBadRoundCanMissEachGoal(t *testing.T) {
	rate := func(mib int64) loadResult { return loadResult{Bytes: mib << 20, Elapsed: time.Second} }
	latencies := func(ms time.Duration) load.Latencies {
		return slices.Repeat(load.Latencies{ms * time.Millisecond}, 100)
	}
	good := heavyResult{
		alone: rate(100), otherAlone: rate(200), nextToLight: rate(90), nextToQuiet: rate(60), pair: [2]loadResult{rate(50), rate(100)},
		quietAlone: latencies(5), quietLoaded: latencies(20), peakMemory: memoryLimit,
	}
	if err := good.missedGoals(); err != nil {
		t.Fatal(err)
	}
	for i, c := range []struct {
		want  string
		spoil func(*heavyResult)
	}{
		{"next to light tenants is below", func(h *heavyResult) { h.nextToLight = rate(50) }},
		{"1 requests were rejected", func(h *heavyResult) { h.nextToLight.Refused = 1 }},
		{"next to the quiet tenant is below", func(h *heavyResult) { h.nextToQuiet = rate(20) }},
		{"next to a busy tenant is below", func(h *heavyResult) { h.pair[0] = rate(10) }},
		{"next to a busy tenant is below", func(h *heavyResult) { h.pair[1] = rate(20) }},
		{"p99 is above", func(h *heavyResult) { h.quietLoaded = latencies(51) }},
		{"p99 is above", func(h *heavyResult) { h.quietWithFaulty = latencies(51) }},
		{"p99 is above", func(h *heavyResult) { h.quietLoaded = latencies(5000)[:1] }},
		{"p99 is above", func(h *heavyResult) { h.quietAlone, h.quietLoaded = latencies(60), latencies(51) }},
		{"completed nothing", func(h *heavyResult) { h.alone = rate(0) }},
		{"used more than", func(h *heavyResult) { h.peakMemory++ }},
	} {
		bad := good
		c.spoil(&bad)
		var total heavyResult
		for _, round := range []*heavyResult{&good, &bad, &good} {
			total.add(round)
		}
		if err := total.missedGoals(); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("case %d: got %v, want an error with %q", i, err, c.want)
		}
	}
}
