package backup

import (
	"context"
	"path/filepath"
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
	target, file := "file://"+t.TempDir(), filepath.Join(t.TempDir(), "restored.db")
	for _, args := range [][]string{{"backup", "start", target}, {"put", "last", "write"}, {"backup", "stop"}} {
		run(t, kvctl, append([]string{"--endpoints", source.Members[0].ClientURL, "--command-timeout", "1m"}, args...)...)
	}
	run(t, kvctl, "backup", "restore", target, "-o", file)

	etcd := testcluster.New(t, cluster.Options{Binary: testcluster.Etcd.Path(t)})
	m := etcd.Members[0]
	run(t, etcdutl, "snapshot", "restore", file, "--name", m.Name, "--data-dir", m.DataDir,
		"--initial-cluster", testcluster.InitialCluster(etcd.Members...), "--initial-advertise-peer-urls", m.PeerURL)
	require.NoError(t, etcd.StartAll(ctx))
	got, err := testcluster.Client(t, etcd, m).Get(ctx, "last")
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	require.Equal(t, "write", string(got.Kvs[0].Value))
}
