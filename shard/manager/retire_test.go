package manager

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/mvcc"
)

// fullDiskRaft stops a replica only once the disk has space.
type fullDiskRaft struct {
	noRaft
	full func() bool
}

func (r fullDiskRaft) StopReplica(ctx context.Context, _, _ uint64) error {
	for r.full() && timeutil.Sleep(ctx, time.Second) {
	}
	return ctx.Err()
}

func TestRetirementNeedsNoFreeSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		table := filepath.Join(StoreDir(dir, 2, 1), "data-0", "000005.sst")
		require.NoError(t, os.MkdirAll(filepath.Dir(table), 0o700))
		require.NoError(t, os.WriteFile(table, nil, 0o600))
		full := func() bool {
			_, err := os.Stat(table)
			return err == nil
		}
		engine, err := mvcc.NewEngine(mvcc.EngineOptions{NoBackground: true, DiskFull: full})
		require.NoError(t, err)
		defer engine.Close()
		m, err := New(Config{Member: 10, Incarnation: 1, Dir: dir, Engine: engine, Raft: fullDiskRaft{full: full}, Placement: &fakePlacement{}})
		require.NoError(t, err)
		defer func() { require.NoError(t, m.Close(t.Context())) }()

		ctx, cancel := context.WithTimeout(t.Context(), stepTimeout)
		defer cancel()
		require.NoError(t, m.perform(ctx, action{kind: retire, shard: 2, replica: 1}))
		require.NoDirExists(t, StoreDir(dir, 2, 1))
	})
}
