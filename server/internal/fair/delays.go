package fair

import (
	"runtime/metrics"
	"time"
)

// A host is crowded while more than one in longShare of the goroutines that could run has waited
// for longer than longDelay. A put is handed from one to the next some twenty times.
const (
	longDelay = 250 * time.Microsecond
	longShare = 10
)

// delays reads how long goroutines wait for a processor.
type delays struct {
	sample []metrics.Sample
	// all and long are the counts at the last call.
	all, long uint64
}

func newDelays() *delays {
	return &delays{sample: []metrics.Sample{{Name: "/sched/latencies:seconds"}}}
}

func (d *delays) crowded() bool {
	metrics.Read(d.sample)
	waits, before := d.sample[0].Value.Float64Histogram(), *d
	d.all, d.long = 0, 0
	for i, n := range waits.Counts {
		if d.all += n; waits.Buckets[i] >= longDelay.Seconds() {
			d.long += n
		}
	}
	return (d.long-before.long)*longShare > d.all-before.all
}
