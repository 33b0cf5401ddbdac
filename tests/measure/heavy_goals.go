package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/kvd-io/kvd/tests/internal/load"
)

const (
	// These are the minimum throughputs of a heavily loaded tenant, as fractions of its throughput
	// when it runs alone. Which minimum applies depends on the neighboring tenants: light tenants
	// are nearly idle, a quiet tenant steadily sends small puts, and a busy tenant is equally
	// loaded.
	minNextToLight = 0.8
	minNextToQuiet = 0.5
	minNextToBusy  = 0.4
	// Next to a heavily loaded tenant, the quiet tenant's p99 latency must be below goodP99, or at
	// most maxQuietRatio times its p99 latency when it runs alone.
	maxQuietRatio = 2.0
	goodP99       = 50 * time.Millisecond
)

// heavyResult has the measurements for one kind of load.
type heavyResult struct {
	alone, nextToLight, nextToQuiet loadResult
	// pair holds the results of two tenants that run the same load at the same time. otherAlone is
	// the result of the second tenant when it runs alone.
	pair       [2]loadResult
	otherAlone loadResult
	// These are the quiet tenant's latencies: alone, next to the load, and next to the load with
	// faulty clients.
	quietAlone, quietLoaded, quietWithFaulty load.Latencies
	peakMemory                               int64
	// stalled is set if a busy tenant completed nothing on its own in some round.
	stalled bool
}

// add adds the measurements of another round.
func (h *heavyResult) add(round *heavyResult) {
	h.alone.add(round.alone)
	h.nextToLight.add(round.nextToLight)
	h.nextToQuiet.add(round.nextToQuiet)
	h.pair[0].add(round.pair[0])
	h.pair[1].add(round.pair[1])
	h.otherAlone.add(round.otherAlone)
	// Keep the best latency baseline, so that a disturbed one does not relax the goal.
	if h.quietAlone == nil || round.quietAlone.Quantile(0.99) < h.quietAlone.Quantile(0.99) {
		h.quietAlone = round.quietAlone
	}
	h.quietLoaded = addLatencies(h.quietLoaded, round.quietLoaded)
	h.quietWithFaulty = addLatencies(h.quietWithFaulty, round.quietWithFaulty)
	h.stalled = h.stalled || round.alone.Bytes == 0 || round.otherAlone.Bytes == 0
	h.peakMemory = max(h.peakMemory, round.peakMemory)
}

// addLatencies adds a fixed number of samples for one round. A slow round completes few requests,
// and would otherwise have too little weight.
func addLatencies(total, round load.Latencies) load.Latencies {
	const samples = 10000
	for i := range samples {
		total = append(total, round.Quantile(float64(i)/samples))
	}
	return load.Sorted(total)
}

// quietP99 returns the quiet tenant's p99 latency alone, and next to the worse variant of the load.
func (h *heavyResult) quietP99() (alone, loaded time.Duration) {
	return h.quietAlone.Quantile(0.99), max(h.quietLoaded.Quantile(0.99), h.quietWithFaulty.Quantile(0.99))
}

// ratio returns r's throughput as a fraction of the throughput that the heavily loaded tenant
// reaches when it runs alone.
func (h *heavyResult) ratio(r loadResult) float64 { return r.rate() / h.alone.rate() }

// slowerOfPair returns the relative throughput of the slower of two tenants that are loaded at the
// same time. Each tenant's throughput is relative to its own throughput when it runs alone.
func (h *heavyResult) slowerOfPair() float64 {
	return min(h.ratio(h.pair[0]), h.pair[1].rate()/h.otherAlone.rate())
}

func (h *heavyResult) print(kind string) {
	alone, loaded := h.quietP99()
	fmt.Printf("| %s | %.0f MiB/s | %.2f× | %.2f× | %.2f× | %.1f ms | %.1f ms | %d MiB |\n", kind, h.alone.rate(),
		h.ratio(h.nextToLight), h.ratio(h.nextToQuiet), h.slowerOfPair(), 1e3*alone.Seconds(), 1e3*loaded.Seconds(), h.peakMemory>>20)
}

func (h *heavyResult) missedGoals() (missed error) {
	require := func(holds bool, format string, args ...any) {
		if !holds {
			missed = errors.Join(missed, fmt.Errorf(format, args...))
		}
	}
	require(!h.stalled, "a busy tenant completed nothing on its own")
	require(h.ratio(h.nextToLight) >= minNextToLight, "the throughput next to light tenants is below %.1f×", minNextToLight)
	require(h.nextToLight.Refused == 0, "%d requests were rejected next to light tenants: %s", h.nextToLight.Refused, h.nextToLight.LastRefusal)
	require(h.ratio(h.nextToQuiet) >= minNextToQuiet, "the throughput next to the quiet tenant is below %.1f×", minNextToQuiet)
	require(h.slowerOfPair() >= minNextToBusy, "the throughput next to a busy tenant is below %.1f×", minNextToBusy)
	alone, loaded := h.quietP99()
	require(loaded < goodP99 || loaded <= maxQuietRatio*alone,
		"the quiet tenant's p99 is above both %v and %.0f× its p99 alone", goodP99, maxQuietRatio)
	require(h.peakMemory <= memoryLimit, "a member used more than %d MiB", memoryLimit>>20)
	return missed
}
