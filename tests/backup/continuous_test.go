package backup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestEtcdStartsFromAContinuousBackup restores a continuous backup of kvd to a snapshot file and
// starts etcd from that file. etcd must have the last write before `backup stop`.
func TestEtcdStartsFromAContinuousBackup(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	kvctl := testcluster.Kvctl.Path(t)
	etcdutl := testcluster.Etcdutl.Path(t)
	source := testcluster.Start(t, cluster.Options{Members: 1})
	testcluster.AwaitNewestLevel(t, source)
	// This is enough for a compressed base snapshot.
	client, large := testcluster.Client(t, source), strings.Repeat("x", 1<<20)
	for i := range 5 {
		_, err := client.Put(ctx, fmt.Sprint("large", i), large)
		require.NoError(t, err)
	}
	dir := t.TempDir()
	target, file := "file://"+dir, filepath.Join(t.TempDir(), "restored.db")
	for _, args := range [][]string{{"backup", "start", target}, {"put", "last", "write"}, {"backup", "stop"}} {
		run(t, kvctl, append([]string{"--endpoints", source.Members[0].ClientURL, "--command-timeout", "1m"}, args...)...)
	}
	run(t, kvctl, "backup", "restore", target, "-o", file)
	bases, err := filepath.Glob(filepath.Join(dir, "*", "base", "*.db"))
	require.NoError(t, err)
	require.NotEmpty(t, bases)
	base, err := os.Stat(bases[0])
	require.NoError(t, err)
	require.Less(t, base.Size(), int64(len(large)))

	etcd := testcluster.New(t, cluster.Options{Binary: testcluster.Etcd.Path(t)})
	m := etcd.Members[0]
	run(t, etcdutl, "snapshot", "restore", file, "--name", m.Name, "--data-dir", m.DataDir,
		"--initial-cluster", testcluster.InitialCluster(etcd.Members...), "--initial-advertise-peer-urls", m.PeerURL)
	require.NoError(t, etcd.StartAll(ctx))
	got, err := testcluster.Client(t, etcd, m).Get(ctx, "last")
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	require.Equal(t, "write", string(got.Kvs[0].Value))
	got, err = testcluster.Client(t, etcd, m).Get(ctx, "large4")
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	require.Equal(t, large, string(got.Kvs[0].Value))
}
