package usage

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// counter simulates a member's request counters: a latency histogram and the number of failures.
type counter struct {
	all    *timeutil.Histogram
	failed uint64
}

func newCounter() *counter { return &counter{all: timeutil.NewHistogram(100*time.Microsecond, 20)} }

func (c *counter) sums() *kvdpb.Work {
	s := c.all.Snapshot()
	w := &kvdpb.Work{Requests: s.Count, Failed: c.failed}
	for i, n := range s.Cumulative {
		w.Durations = append(w.Durations, &kvdpb.Work_Duration{Micros: s.Bounds[i].Microseconds(), Requests: n})
	}
	w.Durations = append(w.Durations, &kvdpb.Work_Duration{Requests: s.Count})
	return w
}

func paces(r *heatMap, now time.Time, seconds, columns uint32) []Pace {
	all := make([]Pace, columns)
	for i, s := range r.PaceReport(&kvdpb.PaceReportRequest{Seconds: seconds, Columns: columns}, now).Steps {
		all[i].Add(s, 1)
	}
	return all
}

// Request counts, latencies and failures are recorded per minute. They survive a restart and
// downsampling.
func TestRateAndLatencyHistorySurvivesRestartAndDownsampling(t *testing.T) {
	path, now := filepath.Join(t.TempDir(), "heat"), roundDown(time.Now(), time.Hour).Add(30*time.Second)
	start := func() (*heatMap, *counter) {
		r, c := newHeatMap(now), newCounter()
		r.Count(c.sums)
		r.Keep(path, func(err error) { t.Error(err) })
		r.load()
		return r, c
	}
	minute := func(r *heatMap, c *counter, slow time.Duration) {
		for i := range 100 {
			took := time.Millisecond
			if i >= 90 {
				took = slow
			}
			c.all.Observe(took)
		}
		c.failed += 6
		r.addAnonymous([]byte("k"), true, 30)
	}
	r, c := start()
	for i := range 30 {
		slow := 10 * time.Millisecond
		if i == 10 {
			slow = time.Second
		}
		minute(r, c, slow)
		now = now.Add(time.Minute)
		r.flush(now, false)
	}
	r.journal.close()

	now = now.Add(2 * time.Minute)
	r, c = start()
	minute(r, c, 10*time.Millisecond)
	now = now.Add(20 * time.Second)
	all := paces(r, now, 3600, 60)
	present := all[59]
	require.InDelta(t, 100, present.Requests(), 0.01)
	require.InDelta(t, 20, present.Seconds, 0.01)
	require.InDelta(t, 30, present.Writes, 0.01)
	require.Zero(t, all[58].Seconds, "it did not run")
	require.Zero(t, all[58].Quantile(0.5))
	for i, one := range all[28:57] {
		require.InDelta(t, 60, one.Seconds, 0.01, i)
		require.InDelta(t, 100, one.Requests(), 0.01, i)
		require.InDelta(t, 6, one.Failed, 0.01, i)
		require.InDelta(t, 1000, one.Quantile(0.5), 400, i)
		slow := 10_000.0
		if one.Quantile(0.99) > 100_000 {
			slow = 1_000_000
		}
		require.InDelta(t, slow, one.Quantile(0.99), slow*0.7, i)
	}
	require.Greater(t, all[37].Quantile(0.99)+all[38].Quantile(0.99), 500_000.0, "a slow minute stays where it was")

	for range 24 * 60 {
		minute(r, c, time.Minute*5) // above the largest bucket
		now = now.Add(time.Minute)
		r.flush(now, false)
	}
	for i, one := range paces(r, now, 20*3600, 20)[:19] {
		require.InDelta(t, 6000, one.Requests(), 1, i)
		require.InDelta(t, 3600, one.Seconds, 0.1, i)
		require.InDelta(t, 100<<19, one.Quantile(0.99), 100<<18, "as long as the longest limit")
	}
}
