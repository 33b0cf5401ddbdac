package shard

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
)

// Old versions do not count toward the split size, because compaction removes them.
func TestOldVersionsDoNotCountTowardSplitThreshold(t *testing.T) {
	e, err := mvcc.NewEngine(mvcc.EngineOptions{NoBackground: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, e.Close()) }()
	store, err := e.Open(t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	share := func() float64 {
		share, err := liveShare(t.Context(), store, keyspace.Users())
		require.NoError(t, err)
		return share
	}
	require.InDelta(t, 1, share(), 0, "nothing is there")
	b := store.NewBatch()
	defer b.Close()
	for rev := range int64(1000) {
		key := keyspace.User(fmt.Appendf(nil, "%03d", rev%100))
		b.Put(rev+2, 0, &mvcc.Effect{Key: key, Value: make([]byte, 100), Create: rev%100 + 2, Version: rev/100 + 1})
	}
	require.NoError(t, b.Commit())
	require.InDelta(t, 0.1, share(), 0.02, "each key has ten versions")
}

func TestEstimateOfLiveDataSizeIsCachedUntilOutdated(t *testing.T) {
	now := time.Now()
	s := &survey{at: now, generation: 3, total: 1600, live: 400}
	for name, c := range map[string]struct {
		age         time.Duration
		generation  uint64
		total, want int64
	}{
		"unchanged":        {time.Minute, 3, 1600, 400},
		"grown":            {time.Minute, 3, 1700, 500},
		"a little smaller": {time.Minute, 3, 1550, 400},
		"compacted":        {time.Minute, 3, 1400, 0},
		"split or merged":  {time.Minute, 4, 1600, 0},
		"old":              {surveyLasts, 3, 1600, 0},
	} {
		live, ok := s.liveBytes(now.Add(c.age), c.generation, c.total)
		require.Equal(t, c.want, live, name)
		require.Equal(t, c.want != 0, ok, name)
	}
}

// slowSink makes each apply take a second.
type slowSink struct{ Sink }

func (s slowSink) Applied(shard, applied uint64, events []Event) {
	if len(events) > 0 {
		<-time.After(time.Second)
	}
	s.Sink.Applied(shard, applied, events)
}

func TestLoadReportsTheTimeSpentInASlowApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _, _ := single(t, func(c *Config) { c.Sink = slowSink{noSink{}} })
		for range 3 {
			await(t, call(r, putReq("k", "v")))
			<-time.After(2 * time.Second)
		}
		l, err := r.Load(t.Context(), 1<<30)
		require.NoError(t, err)
		require.Equal(t, 3*time.Second, l.Wait)
	})
}
