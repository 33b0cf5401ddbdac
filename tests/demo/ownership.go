package main

import (
	"context"
	"time"

	dto "github.com/prometheus/client_model/go"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/tests/cluster"
)

// pollInterval is the pause between two scrapes of a member's metrics, and metricsTimeout limits
// one scrape.
const (
	pollInterval   = 250 * time.Millisecond
	metricsTimeout = 5 * time.Second
)

// change is a time interval in which a member lost ownership of a shard or of the sequencer without
// a graceful transfer. That happens to a running member if its CPU or disk stalls for longer than
// the election timeout. As after a crash, the revisions in flight are skipped.
type change struct {
	member   string
	from, to time.Duration
}

// changeCounters are the metrics that increase when a shard's ownership ends or the sequencer
// changes.
var changeCounters = []string{"kvd_shard_ownerships_ended_total", "kvd_sequencer_claims_total"}

// observer polls one member's changeCounters to detect ownership changes.
type observer struct {
	member      *cluster.Member
	now         func() time.Duration
	hasBaseline bool
	last        float64
	at          time.Duration
	changes     []change
}

// run polls until ctx ends. Do not read o.changes until run has returned.
func (o *observer) run(ctx context.Context) {
	for {
		began := o.now()
		if count, err := o.count(ctx); err == nil {
			o.record(count, began, o.now())
		}
		if !timeutil.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// record processes one metrics scrape, given the sum of changeCounters and the scrape's start and
// end times. It records an ownership change if the sum has increased since the previous scrape. The
// first scrape is only a baseline. If the sum has decreased, the process has restarted, so record
// compares the sum with zero.
func (o *observer) record(count float64, began, ended time.Duration) {
	if count < o.last {
		o.last = 0
	}
	if o.hasBaseline && count > o.last {
		o.changes = append(o.changes, change{o.member.Name, o.at, ended})
	}
	o.hasBaseline, o.last, o.at = true, count, began
}

// count returns the sum of changeCounters. It is 0 for a server without these metrics, such as
// etcd.
func (o *observer) count(ctx context.Context) (float64, error) {
	ctx, cancel := context.WithTimeout(ctx, metricsTimeout)
	defer cancel()
	families, err := o.member.Metrics(ctx)
	if err != nil {
		return 0, err
	}
	var sum float64
	for _, name := range changeCounters {
		sum += total(families[name])
	}
	return sum, nil
}

func total(f *dto.MetricFamily) (sum float64) {
	for _, m := range f.GetMetric() {
		sum += m.GetCounter().GetValue()
	}
	return sum
}
