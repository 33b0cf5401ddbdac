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

// A crash loses the last commit index, although the state machine has stored that entry. The
// replica must still send a snapshot to the only other one, without which nothing can commit.
func TestReplicaThatLostItsCommitIndexSendsSnapshot(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	c.group(1, 3)
	crashed, lost, behind := c.nodes[0], c.nodes[1], c.nodes[2]
	c.lead(1, crashed, crashed.id)
	behind.stop()
	want := []string{"a", "b", "c"}
	c.propose(1, "a")
	c.propose(1, "b")
	c.converged(1, want[:2], crashed)
	require.NoError(t, crashed.host.RequestSnapshot(c.ctx(), 1, true, 0))
	c.propose(1, "c")
	c.converged(1, want, crashed)

	logs, kept := filepath.Join(crashed.dir, entriesElement), filepath.Join(crashed.dir, "kept")
	require.NoError(t, os.CopyFS(kept, os.DirFS(logs)))
	require.NoError(t, crashed.machine(1).Sync())
	applied := crashed.machine(1).mu.state.Applied
	lost.stop()
	crashed.stop()
	require.NoError(t, os.RemoveAll(logs))
	require.NoError(t, os.Rename(kept, logs))

	crashed.start()
	snapshot := (&replica{host: crashed.host, shard: 1, id: crashed.id}).snapshotIndex()
	stored, err := crashed.host.logs.Load().ReadRaftState(1, crashed.id, snapshot)
	require.NoError(t, err)
	require.Less(t, stored.State.Commit, applied)
	crashed.run(ReplicaConfig{Shard: 1, Contains: &applied})
	behind.start()
	behind.run(ReplicaConfig{Shard: 1})
	c.converged(1, want, behind)
}
