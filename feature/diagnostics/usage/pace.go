package usage

import (
	"maps"
	"slices"
	"time"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Count makes the recorder also track the number and duration of requests. sums returns the totals
// since the process started. Count must be called before Run.
func (r *heatMap) Count(sums func() *kvdpb.Work) { r.sums = sums }

// work returns the running totals of requests and their durations, or nil if heatMap.Count has not
// enabled them.
func (r *heatMap) work() *kvdpb.Work {
	if r.sums == nil {
		return nil
	}
	return r.sums()
}

// between returns the request counts of one time interval, as the difference between the running
// totals at its start and end. It leaves the result's field Writes unset, because the number of
// writes is estimated separately, from sampled requests.
func between(before, after *kvdpb.Work, took time.Duration) *kvdpb.PaceStep {
	if after == nil {
		return nil
	}
	step := &kvdpb.PaceStep{Seconds: took.Seconds(), Failed: float64(after.Failed - before.GetFailed())}
	shorter, limit := uint64(0), int64(0)
	for i, d := range after.Durations {
		if d.Micros > 0 { // the overflow bucket uses the last finite bound
			limit = d.Micros
		}
		upTo := d.Requests
		if before != nil {
			upTo -= before.Durations[i].Requests
		}
		if upTo > shorter {
			step.Requests, step.LimitsMicros = append(step.Requests, float64(upTo-shorter)), append(step.LimitsMicros, limit)
			shorter = upTo
		}
	}
	return step
}

// Pace accumulates request counts and a latency histogram over time intervals. The zero value is
// ready to use.
type Pace struct {
	Seconds, Writes, Failed float64
	// byLimit counts requests by the upper bound of their duration in microseconds.
	byLimit map[int64]float64
}

// Add adds the request counts of one time interval to p. The parameter part is the fraction of the
// interval to include, and scales all counts.
func (p *Pace) Add(s *kvdpb.PaceStep, part float64) {
	if s == nil || part <= 0 {
		return
	}
	p.Seconds += s.Seconds * part
	p.Writes += s.Writes * part
	p.Failed += s.Failed * part
	if p.byLimit == nil {
		p.byLimit = map[int64]float64{}
	}
	for i, n := range s.Requests[:min(len(s.Requests), len(s.LimitsMicros))] {
		p.byLimit[s.LimitsMicros[i]] += n * part
	}
}

// Step returns the accumulated counts as the protobuf message that members exchange.
func (p *Pace) Step() *kvdpb.PaceStep {
	s := &kvdpb.PaceStep{Seconds: p.Seconds, Writes: p.Writes, Failed: p.Failed, LimitsMicros: slices.Sorted(maps.Keys(p.byLimit))}
	for _, limit := range s.LimitsMicros {
		s.Requests = append(s.Requests, p.byLimit[limit])
	}
	return s
}

// Requests returns the number of requests.
func (p *Pace) Requests() (all float64) {
	for _, n := range p.byLimit {
		all += n
	}
	return all
}

// Quantile returns a quantile of the durations in microseconds, or 0 without requests. It
// interpolates linearly within a bucket.
func (p *Pace) Quantile(share float64) float64 {
	wanted, longest := share*p.Requests(), 0.0
	for _, limit := range slices.Sorted(maps.Keys(p.byLimit)) {
		longest = float64(limit)
		n := p.byLimit[limit]
		if n >= wanted {
			return longest / 2 * (1 + wanted/max(n, 1e-9))
		}
		wanted -= n
	}
	return longest
}

// PaceReport returns the request counts and latencies in time intervals of equal length, the last
// of which ends now.
func (r *heatMap) PaceReport(req *kvdpb.PaceReportRequest, now time.Time) *kvdpb.PaceReport {
	r.mu.Lock()
	past, before := r.mu.past, r.mu.before
	present := column{from: r.mu.since, to: now, spots: slices.Concat(r.mu.present, r.mu.moving, r.mu.fresh)}
	r.mu.Unlock()
	present.pace = between(before, r.work(), now.Sub(present.from))
	n := int(req.Columns)
	times := borders(now, time.Duration(req.Seconds)*time.Second/time.Duration(n), n)
	sums := make([]Pace, n)
	for _, columns := range append(slices.Clip(past), []column{present}) {
		for _, c := range columns {
			if c.pace == nil || !c.to.After(times[0]) {
				continue
			}
			writes := 0.0
			for _, s := range c.spots {
				writes += s.writes
			}
			for i := range sums {
				part := c.part(times[i], times[i+1])
				sums[i].Add(c.pace, part)
				sums[i].Writes += writes * part
			}
		}
	}
	report := &kvdpb.PaceReport{}
	for i := range sums {
		report.Steps = append(report.Steps, sums[i].Step())
	}
	return report
}
