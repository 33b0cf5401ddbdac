package multiraft

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// With UnsafeNoFsync, a group continues even if every replica's log has lost a different number of
// applied entries.
func TestGroupRecoversFromLosingEndOfLogWhenFsyncIsDisabled(t *testing.T) {
	c := newTestCluster(t, 3, func(cfg *Config) { cfg.UnsafeNoFsync = true })
	c.group(1, 3)
	var want []string
	propose := func(cmds int) {
		for range cmds {
			want = append(want, fmt.Sprint("c", len(want)))
			c.propose(1, want[len(want)-1])
		}
		c.converged(1, want, c.nodes...)
	}
	for _, n := range c.nodes {
		propose(10)
		// Copy the log files of the running member, to restore them later.
		require.NoError(t, os.CopyFS(filepath.Join(n.dir, "kept"), os.DirFS(filepath.Join(n.dir, entriesElement))))
	}
	propose(10)
	applied := map[uint64]uint64{}
	for _, n := range c.nodes {
		require.NoError(t, n.machine(1).Sync())
		applied[n.id] = n.machine(1).mu.state.Applied
		n.stop()
		dir := filepath.Join(n.dir, entriesElement)
		require.NoError(t, os.RemoveAll(dir))
		require.NoError(t, os.Rename(filepath.Join(n.dir, "kept"), dir))
	}
	for _, n := range c.nodes {
		n.start()
		last, err := n.host.logs.Load().Last(1, n.id)
		require.NoError(t, err)
		require.Less(t, last, applied[n.id])
		m := &machine{r: &replica{host: n.host, shard: 1, id: n.id}}
		require.ErrorIs(t, m.checkLogIsCurrent(applied[n.id]), ErrLogLost, "where the log is synced, it was lost")
		contains := applied[n.id]
		n.run(ReplicaConfig{Shard: 1, Contains: &contains})
	}
	propose(10)
}
