package mvcc

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// survey samples the store with [Snapshot.Survey], and returns the estimated numbers of live keys
// and of old versions, grouped by the first letter of the keys.
func survey(t testing.TB, s *Store, rows int) (live, old map[string]float64, exact bool) {
	t.Helper()
	live, old = map[string]float64{}, map[string]float64{}
	sn := s.NewSnapshot()
	defer sn.Close()
	exact, err := sn.Survey(t.Context(), keyspace.Users(), rows, 256<<20, func(s *Surveyed, weight float64) {
		name := string(s.Key[1:2])
		if s.Live {
			live[name] += weight
			require.Positive(t, s.LiveBytes)
		}
		old[name] += float64(s.Old) * weight
	})
	require.NoError(t, err)
	return live, old, exact
}

func TestKeySamplingEstimatesLiveKeysAndOldVersions(t *testing.T) {
	s := openStore(t, newTestEngine(t), "s")
	rev := int64(2)
	write := func(n int, effect func(i int) *Effect) {
		for from := 0; from < n; from += 5000 {
			var effects []*Effect
			for i := from; i < min(n, from+5000); i++ {
				effects = append(effects, effect(i))
			}
			apply(t, s, rev, effects...)
			rev++
		}
	}
	r := testRand(1)
	value := func() string { // does not compress
		b := make([]byte, 100)
		for i := range b {
			b[i] = byte(r.Uint32())
		}
		return string(b)
	}
	write(20_000, func(i int) *Effect { return put(fmt.Sprintf("a%06d", i), value(), 1) })
	write(40_000, func(i int) *Effect { return put(fmt.Sprintf("b%06d", i), value(), 1) })
	write(40_000, func(i int) *Effect { return put(fmt.Sprintf("b%06d", i), value(), 2) })
	write(20_000, func(i int) *Effect { return put(fmt.Sprintf("c%06d", i), value(), 1) })
	write(20_000, func(i int) *Effect { return del(fmt.Sprintf("c%06d", i)) })
	// A key with this much history is sampled as a separate subrange, regardless of the table
	// layout.
	const versions = 15_000
	for i := range versions {
		apply(t, s, rev+int64(i), put("d", value(), int64(i+1)))
	}
	require.NoError(t, s.Flush())
	for more := true; more; {
		var err error
		more, err = s.refineCounters(t.Context())
		require.NoError(t, err)
	}
	live, old, exact := survey(t, s, 1_000_000)
	require.True(t, exact)
	require.Equal(t, map[string]float64{"a": 20_000, "b": 40_000, "d": 1}, live)
	require.Equal(t, map[string]float64{"a": 0, "b": 40_000, "c": 40_000, "d": versions - 1}, old)

	live, old, exact = survey(t, s, 10_000)
	require.False(t, exact)
	require.InEpsilon(t, 20_000, live["a"], 0.1)
	require.InEpsilon(t, 40_000, live["b"], 0.1)
	require.InEpsilon(t, 40_000, old["b"], 0.1)
	// The key counters do not track deleted keys, so their number is estimated from their size. If
	// the last "c" keys are sampled in the same subrange as "d", some versions of "d" are
	// attributed to "c".
	require.InEpsilon(t, 40_000+versions, old["c"]+old["d"], 0.6)
	require.Positive(t, old["d"])
}
