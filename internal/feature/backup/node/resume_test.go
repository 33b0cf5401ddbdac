package node

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/placement/clusterstate"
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

// Two successive writers that lag behind give their first log files the timestamp of the same
// revision. The later file must get a later time, or a reader could mistake the older
// configuration, and its keys, for the newest.
func TestFileTimestampsKeepIncreasingAfterBackupResumes(t *testing.T) {
	next := archive.Moment{Revision: 3, Time: time.UnixMilli(5000).UTC()}
	previous := archive.Log{From: 3, To: 2, Time: next.Time.Add(time.Millisecond), Run: 1}
	a := New(Config{
		View:    func() *clusterstate.View { return &clusterstate.View{} },
		Newest:  func() archive.Moment { return next },
		Moments: func(first, last int64) []archive.Moment { return []archive.Moment{next}[:min(last-first+1, 1)] },
	})
	w := &writer{a: a, job: &job{}, token: 2, upto: 2}
	w.resumeAfter(&archive.Catalog{Logs: []archive.Log{previous, {From: 3, To: 2, Time: next.Time, Run: 1}}}, 0)
	require.NoError(t, w.open())
	require.NoError(t, w.finish(t.Context(), w.file))
	require.Equal(t, previous.Time.Add(time.Millisecond), w.file.log.Time)
}
