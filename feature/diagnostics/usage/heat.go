package usage

import (
	"context"
	"slices"
	"sync"
	"time"
	"unique"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The heat map records which keys this member's clients accessed and when: per minute for the last
// hours, and in longer intervals for two weeks.
//
// It receives a sample of the requests, each weighted by the number of requests that it represents.
// Each interval keeps at most a few dozen key ranges. The ranges adapt to the accessed keys, so a
// single hot key gets its own range. All intervals together use at most a few megabytes.
//
// It also records the number of requests, their latency and the number of failures in each
// interval. These figures cover all requests, not a sample.
//
// Completed intervals are also written to a file, which is read when the member restarts. The file
// is best effort: it is never synced, its records have checksums, and unreadable records are
// silently dropped.
//
// It must never store a value, or more than the beginning of a key.

const (
	// maxKey is the number of leading bytes of a key that are recorded.
	maxKey = 96
	// maxSpots is the maximum number of key ranges that are kept for a completed time interval.
	maxSpots = 96
	// maxPresent is the maximum number of key ranges in the current time interval. maxFresh is the
	// maximum number of samples that are buffered between two flushes.
	maxPresent = 1024
	maxFresh   = 8192
	flushEvery = 5 * time.Second
)

// tier is one resolution of the history. step is the length of its time intervals. keep is how many
// intervals it holds before the oldest are merged into the next, coarser tier.
type tier struct {
	step time.Duration
	keep int
}

var tiers = []tier{{time.Minute, 180}, {5 * time.Minute, 288}, {time.Hour, 14 * 24}}

// heatMap keeps the history of requests by key range.
type heatMap struct {
	// journal persists the history, and is nil if nothing is kept on disk. Only Run's goroutine
	// uses it.
	journal *journal
	// sums returns the request totals since the process started. It is nil unless Count was called.
	sums func() *kvdpb.Work

	// The slices that mu guards are replaced and never modified in place, except that samples are
	// appended to fresh. A reader can therefore release mu before it uses them. That matters
	// because client requests wait for mu.
	mu struct {
		sync.Mutex
		// These fields hold the samples of the current time interval. The field fresh has the newly
		// buffered samples, moving has the samples that flush is merging, and present has those
		// already merged. The field since is the interval's start time.
		fresh, moving, present []spot
		since                  time.Time
		// before holds the request totals at the start of the current time interval.
		before *kvdpb.Work
		// past holds the completed time intervals of each resolution (tier), oldest first.
		past [][]column
		// began is the start of the oldest time interval.
		began time.Time
	}
}

// column holds the requests of one time interval, which is one column of the heat map.
type column struct {
	from, to time.Time
	// spots holds the accessed key ranges, sorted by key.
	spots []spot
	// pace holds the total request counts and latencies of the interval. It is nil unless
	// Recorder.Count was called.
	pace *kvdpb.PaceStep
}

// newHeatMap returns a recorder whose history starts at the given time.
func newHeatMap(now time.Time) *heatMap {
	r := &heatMap{}
	r.mu.began, r.mu.since, r.mu.past = now, now, make([][]column, len(tiers))
	return r
}

// Add records a sampled request of a client. weight is the number of requests that the sample
// represents.
func (r *heatMap) Add(key []byte, write bool, weight float64, client Client) {
	name := string(key[:min(len(key), maxKey)])
	one := spot{first: name, last: name}
	if write {
		one.writes = weight
	} else {
		one.reads = weight
	}
	if client != (Client{}) {
		one.clients = []share{{client: unique.Make(client), reads: float32(one.reads), writes: float32(one.writes)}}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	// Drop the sample if the buffer is full. That happens only briefly after the request rate has
	// risen, until the sampler has adapted.
	if len(r.mu.fresh) < maxFresh {
		r.mu.fresh = append(r.mu.fresh, one)
	}
}

// Run merges the buffered samples until ctx is canceled.
func (r *heatMap) Run(ctx context.Context) {
	if r.journal != nil {
		r.load()
	}
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			r.flush(time.Now(), true)
			if r.journal != nil {
				r.journal.close()
			}
			return
		case now := <-timer.C:
			r.flush(now, false)
			timer.Reset(flushEvery - now.Sub(roundDown(now, flushEvery)))
		}
	}
}

// roundDown rounds a time down to a multiple of step, so that the time intervals of all members are
// aligned.
func roundDown(now time.Time, step time.Duration) time.Time {
	return now.Add(-time.Duration(now.UnixNano()) % step)
}

// flush merges the buffered samples into the current time interval. It then completes that interval
// if its time is up. The parameter last is true when the recorder is stopping, and also completes
// the interval. Only Run's goroutine may call flush, because flush modifies the intervals.
func (r *heatMap) flush(now time.Time, last bool) {
	r.mu.Lock()
	r.mu.moving, r.mu.fresh = r.mu.fresh, nil
	present, since, past, before := slices.Concat(r.mu.present, r.mu.moving), r.mu.since, r.mu.past, r.mu.before
	r.mu.Unlock()
	// The interval normally ends when the wall clock reaches a multiple of its length. Also check
	// the elapsed time, so that the interval ends even if the system clock was set back.
	if last || roundDown(now, tiers[0].step).After(since) || now.Sub(since) >= tiers[0].step {
		after := r.work()
		ended := column{from: since, to: now, spots: condensed(present), pace: between(before, after, now.Sub(since))}
		past = advance(past, ended)
		present, since, before = nil, now, after
		if r.journal != nil {
			r.journal.add(ended, past)
		}
	} else {
		present = condense(present, maxPresent)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.moving, r.mu.present, r.mu.since, r.mu.past, r.mu.before = nil, present, since, past, before
}

// advance returns a copy of the history with the completed time interval c added. If one resolution
// (tier) of the history then has too many intervals, its oldest ones are merged into the next,
// coarser tier. The coarsest tier drops its oldest interval.
func advance(past [][]column, c column) [][]column {
	past = slices.Clone(past)
	past[0] = append(slices.Clip(past[0]), c)
	for i := range tiers {
		if len(past[i]) <= tiers[i].keep {
			break
		}
		if i == len(tiers)-1 {
			past[i] = slices.Clone(past[i][1:])
			break
		}
		n := contiguousSteps(past[i][:tiers[i+1].step/tiers[i].step], tiers[i].step)
		past[i+1] = append(slices.Clip(past[i+1]), join(past[i][:n]))
		past[i] = slices.Clone(past[i][n:])
	}
	return past
}

// contiguousSteps returns the number of time intervals before the first gap. A gap is a period in
// which the member was not running.
func contiguousSteps(all []column, step time.Duration) int {
	for i := 1; i < len(all); i++ {
		if all[i].from.Sub(all[i-1].to) > step {
			return i
		}
	}
	return len(all)
}

// join merges consecutive time intervals into one.
func join(all []column) column {
	one := column{from: all[0].from, to: all[len(all)-1].to}
	var spots []spot
	var pace Pace
	for _, c := range all {
		spots = append(spots, c.spots...)
		pace.Add(c.pace, 1)
	}
	one.spots = condensed(spots)
	if pace.Seconds > 0 {
		one.pace = pace.Step()
	}
	return one
}

// condensed shrinks the data of a completed time interval. It keeps at most maxSpots key ranges,
// and at most pastClients clients for each range.
func condensed(spots []spot) []spot {
	spots = condense(spots, maxSpots)
	for i := range spots {
		spots[i].clients = mergeShares(spots[i].clients, nil, pastClients)
	}
	return spots
}

// borders returns the n+1 times that divide a heat map into n time intervals of length step. The
// intervals start at multiples of step, so that a traffic peak looks the same in successive
// reports. The last interval stops at the given end time. If that would make it shorter than
// step/6, it is merged with the preceding interval.
func borders(end time.Time, step time.Duration, n int) []time.Time {
	all := make([]time.Time, n+1)
	all[0], all[n] = end.Add(-step), end
	if n == 1 {
		return all
	}
	newest := roundDown(end, step)
	if end.Sub(newest) < step/6 {
		newest = newest.Add(-step)
	}
	for i := range n {
		all[i] = newest.Add(-step * time.Duration(n-1-i))
	}
	return all
}

// part returns the fraction of the column's time interval that falls between from and to.
func (c *column) part(from, to time.Time) float64 {
	if c.from.After(from) {
		from = c.from
	}
	if c.to.Before(to) {
		to = c.to
	}
	return max(0, float64(to.Sub(from))/float64(max(c.to.Sub(c.from), 1)))
}

// Report returns the requests for the keys from req.Start to req.End, in time intervals of equal
// length. An empty End means no upper bound. The per-client request counts are lower bounds.
func (r *heatMap) Report(req *kvdpb.HeatReportRequest, now time.Time) *kvdpb.HeatReport {
	r.mu.Lock()
	began, past, present := r.mu.began, r.mu.past, column{from: r.mu.since, to: now, spots: slices.Concat(r.mu.present, r.mu.moving, r.mu.fresh)}
	r.mu.Unlock()
	n := int(req.Columns)
	step := time.Duration(req.Seconds) * time.Second / time.Duration(n)
	end := now.Add(-time.Duration(req.SecondsAgo) * time.Second)
	times := borders(end, step, n)
	begin := times[0]
	gathered := make([][]spot, n)
	clients := tally{}
	take := func(c column) {
		among := c.part(begin, end)
		if among == 0 {
			return
		}
		wanted := make([]spot, 0, len(c.spots))
		for _, s := range c.spots {
			if s.last < string(req.Start) || len(req.End) > 0 && s.first >= string(req.End) {
				continue
			}
			if req.Clients > 0 {
				clients.add(s, among/end.Sub(begin).Seconds())
			}
			s.clients = nil
			wanted = append(wanted, s)
		}
		for i := min(max(int(c.from.Sub(begin)/step), 0), n-1); i < n && c.to.After(times[i]); i++ {
			share := c.part(times[i], times[i+1])
			for _, s := range wanted {
				s.reads, s.writes = s.reads*share, s.writes*share
				gathered[i] = append(gathered[i], s)
			}
		}
	}
	for _, columns := range past {
		for _, c := range columns {
			take(c)
		}
	}
	take(present)
	report := &kvdpb.HeatReport{
		ObservedSeconds: int64(now.Sub(began) / time.Second), SecondsAgo: req.SecondsAgo, Clients: clients.busiest(int(req.Clients)),
	}
	for _, spots := range gathered {
		c := &kvdpb.HeatSpots{}
		for _, s := range condense(spots, int(req.Spots)) {
			c.Spots = append(c.Spots, &kvdpb.HeatSpot{First: []byte(s.first), Last: []byte(s.last), Reads: s.reads, Writes: s.writes})
		}
		report.Columns = append(report.Columns, c)
	}
	return report
}
