package multiraft

import (
	"testing"
	"time"

	sm "github.com/lni/dragonboat/v4/statemachine"
	"github.com/stretchr/testify/require"
)

// saveAhead begins to record a snapshot of an entry whose batch Dragonboat has not finished, and
// checks that the call waits.
func saveAhead(t *testing.T, r *replica) <-chan error {
	record, done := snapshotRecord(r), make(chan error, 1)
	record[0].Snapshot.Index++
	go func() { done <- (&logDB{r.host.logs.Load(), r.host}).SaveSnapshots(record) }()
	never(t, "the save ends, so that a copy could start", 200*time.Millisecond, func() bool { return len(done) > 0 })
	return done
}

func TestSaveOfASnapshotOutlastsTheBatchThatItBeganIn(t *testing.T) {
	c, r := (&backgroundDisk{background: func() error { return nil }}).start(t)
	done := saveAhead(t, r)
	c.propose(1, "second")
	require.NoError(t, <-done)
}

func TestSaveThatWaitsForABatchEndsWhenTheReplicaStops(t *testing.T) {
	c, r := (&backgroundDisk{background: func() error { return nil }}).start(t)
	done := saveAhead(t, r)
	require.NoError(t, r.host.StopReplica(c.ctx(), r.shard, r.id))
	require.ErrorIs(t, <-done, sm.ErrSnapshotStopped)
}
