//go:build linux

package space

import (
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
)

func TestFreedSpaceIsKeptOnlyWhileAnotherProgramFillsTheDisk(t *testing.T) {
	dir := smallDisk(t, 64)
	synctest.Test(t, func(t *testing.T) {
		const size, replicaBytes = 2 << 20, 10 << 20
		b := NewBallast(dir, zap.NewNop())
		defer b.Close()
		b.take()
		b.Keep(replicaBytes)
		require.EqualValues(t, size, b.Held(), "the disk was never full")

		replica := filepath.Join(dir, "replica")
		require.NoError(t, os.WriteFile(replica, make([]byte, replicaBytes), 0o600))
		fill(t, dir)
		b.Full(true)
		require.NoError(t, os.Remove(replica))
		b.Keep(replicaBytes)
		fill(t, dir)
		kept := b.Held()
		require.Greater(t, kept, int64(replicaBytes))
		b.take()
		require.Equal(t, kept, b.Held(), "the other program still takes all space")
		b.Full(true)
		require.InDelta(t, kept-size/ballastSteps, b.Held(), 8<<10, "a write gets one step")

		fill(t, dir)
		time.Sleep(surplusPause)
		for range 6 {
			b.take()
		}
		require.EqualValues(t, size, b.Held())
		require.Greater(t, b.Free(), int64(replicaBytes-size))
	})
}
