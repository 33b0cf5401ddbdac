package archiver

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Members that start together each store a base snapshot, and may all stop before they have stored
// a log file. The log must then resume from the oldest snapshot whose later history still exists.
func TestBackupResumesFromOldestSnapshotThatLeavesNoGap(t *testing.T) {
	c := &archive.Catalog{Bases: []archive.Base{{Revision: 11}, {Revision: 20}, {Revision: 31}}}
	for oldest, want := range map[int64]int64{0: 12, 12: 12, 13: 21, 32: 32} {
		w := &writer{from: 100}
		w.resumeAfter(c, oldest)
		require.Equal(t, want, w.from, "with history from revision %d", oldest)
	}
}

func TestNewWriterLeavesNoGapIfItsPredecessorStoresFilesAfterTheListing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newMonth(t, 0)
		put := func() { m.change(func(s *state) { m.write(s, "k", "v", 0) }) }
		var stored int64
		storeAndCompact := sync.OnceFunc(func() {
			put()
			put()
			stored = m.now().revision
			require.NoError(t, m.member(1).AwaitStored(t.Context(), stored))
			m.crash(1)
			m.crash(2)
			put()
		})
		cfg := m.config(2)
		cfg.Oldest = func() int64 { return stored }
		cfg.Current = func(context.Context) (int64, error) {
			storeAndCompact()
			return m.now().revision, nil
		}
		w, err := New(cfg).resume(t.Context(), &job{}, storeAt(m.root, backuptarget.Target{Directory: "/backup"}))
		require.NoError(t, err)
		require.Equal(t, stored+1, w.from)
	})
}

// Two successive writers that lag behind give their first log files the timestamp of the same
// revision. The later file must get a later time, or a reader could mistake the older
// configuration, and its keys, for the newest.
func TestFileTimestampsKeepIncreasingAfterBackupResumes(t *testing.T) {
	next := archive.PointInTime{Revision: 3, Time: time.UnixMilli(5000).UTC()}
	previous := archive.Log{From: 3, To: 2, Time: next.Time.Add(time.Millisecond), Run: 1}
	a := New(Config{
		Configuration: func() *kvdpb.ArchiveConfig { return &kvdpb.ArchiveConfig{} },
		View:          func() *clusterstate.View { return &clusterstate.View{} },
		Newest:        func() archive.PointInTime { return next },
		PointsInTime: func(first, last int64) []archive.PointInTime {
			return []archive.PointInTime{next}[:min(last-first+1, 1)]
		},
	})
	w := &writer{a: a, job: &job{}, token: 2, upto: 2}
	w.resumeAfter(&archive.Catalog{Logs: []archive.Log{previous, {From: 3, To: 2, Time: next.Time, Run: 1}}}, 0)
	require.NoError(t, w.open())
	require.NoError(t, w.finish(t.Context(), w.file))
	require.Equal(t, previous.Time.Add(time.Millisecond), w.file.log.Time)
}
