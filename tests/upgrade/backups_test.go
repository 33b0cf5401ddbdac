package upgrade

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/tests/steady"
	"github.com/kvd-io/kvd/version"
)

const snapshotFile = "snapshot.db"

// restoresSnapshot restores a snapshot, which must have the keys, history, leases and users of the
// cluster that saved it.
func restoresSnapshot(t *testing.T, build steady.Build, f fixture) {
	dir := t.TempDir()
	f.unpack(t, dir)
	c := restore(t, build, filepath.Join(dir, snapshotFile))
	cli := testcluster.As(t, c, "root", "secret")
	require.Equal(t, f.read(t, ".txt"), dumpBackup(t, c, cli, build.Kvctl)+dumpHistory(t, cli))
	_, err := cli.Put(t.Context(), "after", "v")
	require.NoError(t, err)
}

// TestWriteSnapshot saves a snapshot with a released build; see doc.go.
func TestWriteSnapshot(t *testing.T) {
	f, build := newFixture(t, snapshotDir)
	c, dir := single(t, build), t.TempDir()
	startAndFill(t, c, build)
	cli := testcluster.As(t, c, "root", "secret")
	administer(t, c, build.Kvctl, "snapshot", "save", filepath.Join(dir, snapshotFile))
	f.write(t, ".txt", dumpBackup(t, c, cli, build.Kvctl)+dumpHistory(t, cli))
	f.pack(t, dir, snapshotFile)
}

// restoresBackup restores the end of a continuous backup, an earlier revision, and the tenant.
func restoresBackup(t *testing.T, build steady.Build, f fixture) {
	dir := t.TempDir()
	f.unpack(t, dir)
	restoreWith := func(flags ...string) *cluster.Cluster {
		file := filepath.Join(t.TempDir(), snapshotFile)
		run(t, build.Kvctl, append([]string{"backup", "restore", "file://" + dir, "-o", file}, flags...)...)
		return restore(t, build, file)
	}
	c := restoreWith()
	cli := testcluster.As(t, c, "root", "secret")
	require.Equal(t, f.read(t, ".txt"), dumpBackup(t, c, cli, build.Kvctl))
	marker, err := cli.Get(t.Context(), earlierMarker)
	require.NoError(t, err)
	_, err = cli.Put(t.Context(), "after", "v")
	require.NoError(t, err)

	c = restoreWith("--rev", fmt.Sprint(marker.Kvs[0].ModRevision))
	require.Equal(t, f.read(t, ".earlier.txt"), dumpKeys(t, testcluster.As(t, c, "root", "secret")))

	if f.level(t) >= version.Level5 {
		c = restoreWith("--tenant", "team")
		keys, err := c.Kvctl(t.Context(), build.Kvctl, "get", "", "--from-key")
		require.NoError(t, err)
		require.Equal(t, f.read(t, ".tenant.txt"), digest(string(keys)))
	}
}

// earlierMarker is the key whose put is the earlier point in time that restoresBackup restores.
const earlierMarker = "marker"

// TestWriteBackup writes a continuous backup with a released build; see doc.go. The base snapshot
// has the contents of a filled cluster, and the log has further changes of each kind.
func TestWriteBackup(t *testing.T) {
	f, build := newFixture(t, backupDir)
	if f.level(t) < version.Level3 {
		t.Skip("the continuous backup needs level 3")
	}
	c, dir, ctx := single(t, build), t.TempDir(), testcluster.Context(t)
	startAndFill(t, c, build)
	cli := testcluster.As(t, c, "root", "secret")
	hasTenants := f.level(t) >= version.Level5
	start, bases := []string{"backup", "start", "file://" + dir}, []string{"*/base/*"}
	if hasTenants {
		start, bases = append(start, "--tenants"), append(bases, "kvd-tenants/*/*/base/*")
	}
	if f.level(t) >= version.Level8 { // by default, only large stores are compressed
		administer(t, c, build.Kvctl, "cluster", "settings", "set", "backup-format", "compressed")
	}
	administer(t, c, build.Kvctl, start...)
	for _, pattern := range bases {
		awaitFile(t, filepath.Join(dir, pattern))
	}

	lease, err := cli.Grant(ctx, leaseTTL)
	require.NoError(t, err)
	_, err = cli.Txn(ctx).Then(clientv3.OpPut("key01", "logged", clientv3.WithLease(lease.ID)), clientv3.OpPut("key33", "logged")).Commit()
	require.NoError(t, err)
	_, err = cli.Put(ctx, earlierMarker, "v")
	require.NoError(t, err)
	f.write(t, ".earlier.txt", dumpKeys(t, cli))
	_, err = cli.Delete(ctx, "key09", clientv3.WithRange("key13"))
	require.NoError(t, err)
	administer(t, c, build.Kvctl, "user", "add", "logged:secret")
	last, err := cli.Put(ctx, "key33", "logged again")
	require.NoError(t, err)
	if hasTenants {
		administer(t, c, build.Kvctl, "--tenant", "team", "put", "logged", "v")
		f.write(t, ".tenant.txt", digest(administer(t, c, build.Kvctl, "--tenant", "team", "get", "", "--from-key")))
	}
	// The oldest releases do not store the last changes when the backup stops.
	awaitFile(t, filepath.Join(dir, fmt.Sprintf("*/log/*-%019d-*", last.Header.Revision)))
	administer(t, c, build.Kvctl, "backup", "stop")
	f.write(t, ".txt", dumpBackup(t, c, cli, build.Kvctl))
	require.NoError(t, c.StopAll(ctx))
	f.pack(t, dir, ".")
}

// awaitFile waits until a file that is not hidden matches the pattern.
func awaitFile(t *testing.T, pattern string) {
	testcluster.Eventually(t, func(context.Context) error {
		found, err := filepath.Glob(pattern)
		if slices.ContainsFunc(found, func(path string) bool { return filepath.Base(path)[0] != '.' }) {
			return nil
		}
		return errors.Join(fmt.Errorf("no file matches %s", pattern), err)
	})
}

// dumpBackup returns what every backup preserves.
func dumpBackup(t *testing.T, c *cluster.Cluster, cli *clientv3.Client, kvctl string) string {
	return dumpKeys(t, cli) + dumpLeases(t, cli) + dumpUsers(t, c, kvctl)
}

// restore starts a single member from a snapshot file, with its revisions and history.
func restore(t *testing.T, build steady.Build, file string) *cluster.Cluster {
	c := single(t, build)
	m := c.Members[0]
	run(t, build.Kvctl, "snapshot", "restore", file, "--bump-revision=0", "--data-dir", m.DataDir, "--name", m.Name,
		"--initial-cluster", testcluster.InitialCluster(m), "--initial-advertise-peer-urls", m.PeerURL)
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	return c
}
