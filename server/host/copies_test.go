package host

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/datadir/space"
)

func TestBallastOfWALDiskDoesNotLimitCopies(t *testing.T) {
	h := &Host{Config: &config.Config{}, Disks: &Disks{Dirs: []string{t.TempDir(), t.TempDir()}}}
	h.Config.DiskReserveBytes = 1
	ballast := make([]byte, 1<<20)
	_, _ = rand.Read(ballast) // never fails
	require.NoError(t, os.WriteFile(filepath.Join(h.Disks.Dirs[1], "ballast"), ballast, 0o600))
	for _, dir := range h.Disks.Dirs {
		h.Disks.ballasts = append(h.Disks.ballasts, space.NewBallast(dir, zap.NewNop()))
	}
	disks := h.disksForCopies()
	require.EqualValues(t, 1, disks[0].Reserve)
	require.GreaterOrEqual(t, disks[1].Reserve, int64(len(ballast)))
}
