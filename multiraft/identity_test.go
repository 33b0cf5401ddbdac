package multiraft

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft/inside"
	"github.com/kvd-io/kvd/multiraft/peer"
)

// tryHost opens and closes a host on a directory, and returns the error from NewHost.
func tryHost(t *testing.T, dir string, adjust func(*Config)) error {
	t.Helper()
	cfg := Config{Dir: dir, MemberID: 1, DeploymentID: testClusterID, Logger: zap.NewNop()}
	if adjust != nil {
		adjust(&cfg)
	}
	mesh, err := peer.New(peer.Config{ClusterID: testClusterID, MemberID: 1, Addresses: func(uint64) []string { return nil }})
	require.NoError(t, err)
	defer mesh.Close()
	cfg.Mesh = mesh
	h, err := NewHost(cfg)
	if err == nil {
		h.Close()
	}
	return err
}

func TestNewHostRejectsDirectoryOfAnotherMemberOrFormat(t *testing.T) {
	dir, wal := t.TempDir(), t.TempDir()
	require.NoError(t, tryHost(t, dir, nil))
	require.NoError(t, tryHost(t, dir, nil))
	require.ErrorContains(t, tryHost(t, dir, func(c *Config) { c.MemberID = 2 }), "member id is 0000000000000001 there, 0000000000000002 here")
	require.ErrorContains(t, tryHost(t, dir, func(c *Config) { c.DeploymentID = 2 }), "cluster id")
	require.ErrorContains(t, tryHost(t, dir, func(c *Config) { c.WALDir = wal }), "start without --wal-dir")
	path := filepath.Join(dir, identityFile)
	good, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, []byte(`{"format": 99}`), 0o600))
	require.ErrorContains(t, tryHost(t, dir, nil), "newer version")
	require.NoError(t, os.WriteFile(path, []byte(`{`), 0o600))
	require.ErrorContains(t, tryHost(t, dir, nil), "damaged")
	require.NoError(t, os.Remove(path))
	require.ErrorContains(t, tryHost(t, dir, nil), "no "+path)
	require.NoError(t, os.WriteFile(path, good, 0o600))
	require.NoError(t, tryHost(t, dir, nil))
}

func TestNumberOfStepWorkersMayChangeAcrossRestarts(t *testing.T) {
	for cores, want := range map[int]uint64{1: 1, 2: 1, 7: 1, 8: 2, 16: 4, 64: 16, 200: 16} {
		require.Equal(t, want, stepWorkersFor(cores), "%d cores", cores)
	}
	workers := uint64(2)
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.stepWorkers = workers })
	c.group(1, 1)
	c.group(2, 1)
	var want []string
	for _, workers = range []uint64{1, 5, 3} {
		value := fmt.Sprint("before ", workers)
		want = append(want, value)
		c.propose(1, value)
		c.propose(2, value)
		c.nodes[0].stop()
		c.nodes[0].start()
		c.nodes[0].run(ReplicaConfig{Shard: 1})
		c.nodes[0].run(ReplicaConfig{Shard: 2})
		c.converged(1, want, c.nodes[0])
		c.converged(2, want, c.nodes[0])
		// raft.json must have the new number of step workers, because older releases read it from
		// there.
		b, err := os.ReadFile(filepath.Join(c.nodes[0].dir, identityFile))
		require.NoError(t, err)
		require.Contains(t, string(b), fmt.Sprintf(`"step_workers": %d`, workers))
	}
}

func TestNewHostRejectsDirectoryThatIsInUse(t *testing.T) {
	c := newTestCluster(t, 1, nil)
	require.Error(t, tryHost(t, c.nodes[0].dir, nil))
}

func TestDirectoryIsReinitializedAfterCrashDuringFirstStart(t *testing.T) {
	dir, wal := t.TempDir(), t.TempDir()
	with := func(c *Config) { c.WALDir = wal }
	require.NoError(t, tryHost(t, dir, with))
	// Simulate a crash during the first start: raft.json is not marked complete, and Dragonboat's
	// flag file is torn.
	cfg := Config{MemberID: 1, DeploymentID: testClusterID, WALDir: wal}
	require.NoError(t, writeIdentity(dir, cfg.identity()))
	require.NoError(t, os.WriteFile(filepath.Join(dir, hostElement, inside.FlagFile), []byte{1}, 0o600))
	require.NoError(t, tryHost(t, dir, with))
	// Once the log has been used, a torn flag file is an error, and the directory is not reset.
	require.NoError(t, os.WriteFile(filepath.Join(dir, hostElement, inside.FlagFile), []byte{1}, 0o600))
	require.ErrorContains(t, tryHost(t, dir, with), "damaged")
}

func TestNewHostRejectsInvalidConfig(t *testing.T) {
	err := tryHost(t, "", func(c *Config) { c.MemberID, c.DeploymentID, c.Heartbeat = 0, 0, 1500*time.Microsecond })
	for _, want := range []string{"no directory", "member id is zero", "deployment id is zero", "1.5ms is not a number of milliseconds"} {
		require.ErrorContains(t, err, want)
	}
	require.ErrorContains(t, tryHost(t, t.TempDir(), func(c *Config) { c.Heartbeat, c.Election = time.Second, 2*time.Second }), "below three heartbeats")
}

func TestLogSurvivesRestartWithSeparateWALAndNoFsync(t *testing.T) {
	wal := t.TempDir()
	c := newTestCluster(t, 1, func(cfg *Config) { cfg.WALDir, cfg.UnsafeNoFsync = wal, true })
	c.group(1, 1)
	c.propose(1, "a")
	c.nodes[0].stop()
	logs, err := filepath.Glob(filepath.Join(wal, entriesElement, "*.log"))
	require.NoError(t, err)
	require.NotEmpty(t, logs)
	c.nodes[0].start()
	c.nodes[0].run(ReplicaConfig{Shard: 1})
	c.propose(1, "b")
	c.converged(1, []string{"a", "b"}, c.nodes[0])
}
