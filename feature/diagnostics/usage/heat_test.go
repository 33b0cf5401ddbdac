package usage

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func report(r *heatMap, now time.Time, seconds, columns uint32) (*kvdpb.HeatReport, []float64) {
	rep := r.Report(&kvdpb.HeatReportRequest{Seconds: seconds, Columns: columns, Spots: maxSpots}, now)
	sums := make([]float64, len(rep.Columns))
	for i, c := range rep.Columns {
		for _, s := range c.Spots {
			sums[i] += s.Reads + s.Writes
		}
	}
	return rep, sums
}

func TestHotKeyGetsItsOwnRangeInHeatReport(t *testing.T) {
	begin := time.Unix(1_000_000_000, 0) // the 20 s below fall within one 30 s step
	r := newHeatMap(begin)
	random := rand.New(rand.NewPCG(1, 1))
	for i := range 4000 {
		if i%4 == 0 {
			r.addAnonymous([]byte("hot/key"), true, 2)
		} else {
			r.addAnonymous(fmt.Appendf(nil, "k%05d", random.IntN(100_000)), false, 2)
		}
	}
	now := begin.Add(20 * time.Second)
	for range 2 {
		rep, sums := report(r, now, 60, 2)
		require.InDeltaSlice(t, []float64{0, 8000}, sums, 0.001)
		spots := rep.Columns[1].Spots
		require.LessOrEqual(t, len(spots), maxSpots)
		require.Greater(t, len(spots), maxSpots/3)
		require.Equal(t, "hot/key", string(spots[0].First))
		require.Equal(t, "hot/key", string(spots[0].Last))
		require.EqualValues(t, 2000, spots[0].Writes)
		for i, s := range spots[1:] {
			require.Greater(t, string(s.First), string(spots[i].Last))
			require.LessOrEqual(t, string(s.First), string(s.Last))
		}
		r.flush(now, false)
	}
	rep := r.Report(&kvdpb.HeatReportRequest{Start: []byte("k5"), End: []byte("k6"), Seconds: 60, Columns: 1, Spots: maxSpots}, now)
	sum := 0.0
	for _, s := range rep.Columns[0].Spots {
		sum += s.Reads
	}
	require.InEpsilon(t, 600, sum, 0.5)
}

// Downsampling keeps two weeks of history in a bounded number of steps, and preserves the rates.
func TestOldHistoryIsDownsampled(t *testing.T) {
	begin := time.Now()
	r, now := newHeatMap(begin), begin
	for minute := range 15 * 24 * 60 {
		r.addAnonymous(fmt.Appendf(nil, "k%d", minute%10), false, 60)
		now = now.Add(time.Minute)
		r.flush(now, false)
	}
	total := 0
	for i, columns := range r.mu.past {
		require.LessOrEqual(t, len(columns), tiers[i].keep)
		total += len(columns)
	}
	require.Less(t, total, 1000)
	for _, c := range []struct{ seconds, columns uint32 }{{3600, 60}, {24 * 3600, 24}, {13 * 24 * 3600, 26}} {
		_, sums := report(r, now, c.seconds, c.columns)
		for i, sum := range sums[:len(sums)-1] { // the newest column has a different length
			require.InEpsilon(t, c.seconds/c.columns, sum, 0.1, "%d of %v", i, c)
		}
	}
}

// A report names the busiest clients for a key range and a past time interval.
func TestHeatReportListsBusiestClientsOfAKeyRange(t *testing.T) {
	begin := time.Now()
	r, now := newHeatMap(begin), begin
	random := rand.New(rand.NewPCG(1, 1))
	for minute := range 60 {
		// Add many clients with few requests each. Their keys sort first, but they must not
		// displace the busy clients from the report.
		for i := range 400 {
			r.Add(fmt.Appendf(nil, "k%03d", random.IntN(1000)), false, 1, Client{Address: fmt.Sprintf("10.0.1.%d", i%200)})
		}
		for i := range 400 {
			r.Add(fmt.Appendf(nil, "k%03d", i), true, 1, Client{Address: "10.0.0.1"})
			if minute < 30 {
				r.Add(fmt.Appendf(nil, "m%03d", i), false, 3, Client{Address: "10.0.0.2", User: "eve"})
			}
		}
		now = now.Add(time.Minute)
		r.flush(now, false)
	}
	ask := func(start, end string, ago uint32) []*kvdpb.HeatClient {
		rep := r.Report(&kvdpb.HeatReportRequest{Start: []byte(start), End: []byte(end), Seconds: 600, Columns: 1, Spots: 1, SecondsAgo: ago, Clients: 2}, now)
		require.Equal(t, ago, rep.SecondsAgo)
		return rep.Clients
	}
	all := ask("", "", 40*60)
	require.Len(t, all, 2)
	require.Equal(t, "eve", all[0].User)
	require.Equal(t, "10.0.0.2", all[0].Address)
	require.InEpsilon(t, 3*400.0/60, all[0].Traffic.Reads, 0.05)
	require.Equal(t, "10.0.0.1", all[1].Address)
	require.InEpsilon(t, 400.0/60, all[1].Traffic.Writes, 0.3)
	require.Empty(t, ask("m001", "", 0), "nobody asks for these keys any more")
	require.Equal(t, "10.0.0.1", ask("k", "l", 0)[0].Address)
	require.Empty(t, ask("x", "", 40*60))
	require.Empty(t, r.Report(&kvdpb.HeatReportRequest{Seconds: 600, Columns: 1, Spots: 1}, now).Clients)
	for _, s := range r.mu.past[0][0].spots {
		require.LessOrEqual(t, len(s.clients), pastClients)
	}
}

func TestReportIsEmptyWithoutRequests(t *testing.T) {
	r := newHeatMap(time.Now())
	rep, _ := report(r, time.Now(), 60, 3)
	require.Len(t, rep.Columns, 3)
	require.Empty(t, rep.Columns[2].Spots)
}

func BenchmarkAdd(b *testing.B) {
	r, key, client := newHeatMap(time.Now()), []byte("/registry/pods/default/a"), Client{Address: "10.0.0.7", User: "system"}
	for b.Loop() {
		r.Add(key, true, 1, client)
		if len(r.mu.fresh) == maxFresh {
			r.mu.fresh = r.mu.fresh[:0]
		}
	}
}

// A traffic peak has the same height in the report, no matter when the report is requested.
func TestSuccessiveHeatReportsShowSameCountForTrafficPeak(t *testing.T) {
	begin := time.Unix(1_000_000_020, 0)
	r := newHeatMap(begin)
	r.addAnonymous([]byte("k"), true, 600)
	for second := 5; second <= 300; second += 5 {
		now := begin.Add(time.Duration(second) * time.Second)
		r.flush(now, false)
		if _, sums := report(r, now, 600, 10); second >= 75 {
			require.InDelta(t, 600, slices.Max(sums), 0.01, "after %d s: %v", second, sums)
		}
	}
}

// The history survives a restart, even if the end of the file is corrupt, and the file's size is
// bounded.
func TestHistorySurvivesRestart(t *testing.T) {
	// Start 30 s into a minute, because shortly after a full minute the newest column of a report
	// also includes the previous minute.
	path, now := filepath.Join(t.TempDir(), "heat"), roundDown(time.Now(), time.Minute).Add(-20*24*time.Hour+30*time.Second)
	run := func(minutes int, damage func([]byte) []byte) (found []float64) {
		if content, err := os.ReadFile(path); err == nil && damage != nil {
			require.NoError(t, os.WriteFile(path, damage(content), 0o600))
		}
		r := newHeatMap(now)
		r.Keep(path, func(err error) { t.Error(err) })
		r.load()
		rep, found := report(r, now, 3600, 60)
		if minutes > 0 && found[58] > 0 {
			require.Positive(t, rep.ObservedSeconds)
			who := r.Report(&kvdpb.HeatReportRequest{Seconds: 3600, Columns: 1, Spots: 1, Clients: 1}, now).Clients
			require.Equal(t, "10.0.0.1", who[0].Address)
		}
		for range minutes {
			for i := range 5 {
				r.Add(fmt.Appendf(nil, "/registry/pods/%d", i), true, 12, Client{Address: "10.0.0.1"})
			}
			now = now.Add(time.Minute)
			r.flush(now, false)
		}
		r.journal.close()
		return found
	}
	run(90, nil)
	require.InEpsilon(t, 60, run(0, nil)[30], 0.01)
	torn := run(0, func(all []byte) []byte { return all[:len(all)-7] })
	require.InEpsilon(t, 60, torn[30], 0.01)
	require.Zero(t, torn[59])
	for _, damage := range []func([]byte) []byte{
		func(all []byte) []byte { all[len(all)/2] ^= 1; return all },
		func([]byte) []byte { return []byte("something else, which is longer than a head") },
		func([]byte) []byte { return nil },
	} {
		run(90, damage)
		require.InEpsilon(t, 60, run(0, nil)[30], 0.01)
	}
	run(2*maxAdded, nil)
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Less(t, info.Size(), int64((maxAdded+1000)*250))
}

// When time intervals are merged, no merged interval may span a period in which the member was not
// running.
func TestDownsamplingDoesNotMergeIntervalsAcrossDowntime(t *testing.T) {
	now := time.Now()
	past := make([][]column, len(tiers))
	for i := range 2 * tiers[0].keep {
		if i == 3 {
			now = now.Add(10 * time.Hour)
		}
		past = advance(past, column{from: now, to: now.Add(time.Minute), spots: []spot{{first: "k", last: "k", reads: 1}}})
		now = now.Add(time.Minute)
	}
	for _, c := range past[1] {
		require.LessOrEqual(t, c.to.Sub(c.from), 5*time.Minute)
	}
}

// addAnonymous records a request whose client is unknown.
func (r *heatMap) addAnonymous(key []byte, write bool, weight float64) {
	r.Add(key, write, weight, Client{})
}
