package fair

import (
	"runtime/metrics"
	"time"
)

// A host's CPUs are contended while more than 1/longShare of the runnable goroutines wait longer
// than longDelay to be scheduled. The threshold is low because a put passes between goroutines
// about twenty times.
const (
	longDelay = 250 * time.Microsecond
	longShare = 10
)

// delays reads how long goroutines wait for a processor.
type delays struct {
	sample []metrics.Sample
	// all counts all scheduling delays, and long those above longDelay, as of the last sample.
	all, long uint64
}

func newDelays() *delays {
	return &delays{sample: []metrics.Sample{{Name: "/sched/latencies:seconds"}}}
}

func (d *delays) cpuContended() bool {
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
