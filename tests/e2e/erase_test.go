package e2e

import (
	"bytes"
	"context"
	"crypto/rand"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestDefragmentErasesCompactedSecretsFromAllFiles erases secret values from a tenant and from the
// host cluster, as docs/past.md describes. It then searches the files of every member, which must
// no longer contain the secrets.
func TestDefragmentErasesCompactedSecretsFromAllFiles(t *testing.T) {
	host := startKvd(t, cluster.Options{Members: 3, TenantPorts: 1, Args: []string{"--tenant-domain=" + cluster.TenantDomain}})
	c := host.cluster
	out, err := host.kvctl(t, "tenant", "create", "leaky", "--port")
	require.NoError(t, err, out)
	tenant := &env{cluster: c, tenant: "leaky"}
	tenant.connect(t, func(members ...*cluster.Member) (*clientv3.Client, error) {
		return c.TenantClient(tenant.tenant, nil, members...)
	})

	host.split(t, "secret/m")
	secrets := append(tenant.writeSecrets(t), host.writeSecrets(t)...)
	host.split(t, "secret/") // after the split, both shards link to the files with the secrets
	for _, secret := range secrets {
		require.Error(t, searchFiles(c, secret), "the search must find a secret before it is erased")
	}

	var revision int64
	for _, e := range []*env{tenant, host} {
		revision = e.del(t, "secret/", clientv3.WithPrefix()).Header.Revision
		_, err := e.cli.Compact(testcluster.Context(t), revision)
		require.NoError(t, err)
		for _, url := range e.endpoints() {
			_, err := e.cli.Defragment(testcluster.Context(t), url)
			require.NoError(t, err)
		}
	}
	require.NoError(t, searchFiles(c, secrets...), "defragmentation returned before the secrets were erased")

	etcdFiles := filepath.Join(c.Members[0].DataDir, "etcd-member")
	require.NoError(t, os.Mkdir(etcdFiles, 0o700))
	_, err = host.cli.Defragment(testcluster.Context(t), c.Members[0].ClientURL)
	require.ErrorContains(t, err, "kvctl adopt finish", "a converted member still has etcd's files")
	require.NoError(t, os.Remove(etcdFiles))

	host.cli = killAndFailOver(t, c, c.Members[2])
	revision = host.put(t, "kept", "")
	_, err = host.cli.Compact(testcluster.Context(t), revision, clientv3.WithCompactPhysical())
	require.NoError(t, err)
	out, err = host.kvctl(t, "defrag", "--cluster", "--command-timeout=1m")
	require.Error(t, err, "one member is down")
	require.Contains(t, out, "Finished defragmenting")
	require.Contains(t, out, "has not erased all discarded history yet")

	require.NoError(t, c.KillAll())
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	testcluster.Eventually(t, func(ctx context.Context) error { return probe.SameHashes(ctx, host.cli, c.Endpoints(), revision) })
	require.Len(t, host.get(t, "", clientv3.WithPrefix()).Kvs, 1)
}

// writeSecrets writes random values of several sizes, so that they end up in SSTables, blob files,
// the Raft log's files for large commands, and the records of cross-shard transactions. It returns
// 16 bytes of each secret value to search for.
func (e *env) writeSecrets(t *testing.T) (secrets [][]byte) {
	value := func(size int) []byte {
		b := make([]byte, size)
		rand.Read(b)
		return b
	}
	secret := func(size int) string {
		b := value(size)
		secrets = append(secrets, b[50:66])
		return string(b)
	}
	e.put(t, "kept", string(value(1<<20)))
	e.put(t, "secret/z", secret(300<<10))
	for _, size := range []int{100, 3000} {
		e.put(t, "secret/a", secret(size))
		e.commit(t, e.cli.Txn(testcluster.Context(t)).Then(
			clientv3.OpPut("secret/a", secret(size), clientv3.WithPrevKV()), clientv3.OpPut("secret/y", secret(size))))
	}
	return secrets
}

// searchFiles returns an error that names a file with one of the secrets, if there is one.
func searchFiles(c *cluster.Cluster, secrets ...[]byte) error {
	for _, m := range c.Members {
		err := filepath.WalkDir(m.DataDir, func(path string, _ fs.DirEntry, _ error) error {
			if info, err := os.Stat(path); err != nil || info.Size() > 32<<20 {
				return nil // the file was just deleted, or is the disk reserve
			}
			data, _ := os.ReadFile(path)
			for i, secret := range secrets {
				if bytes.Contains(data, secret) {
					return fmt.Errorf("secret %d is in %s", i, path)
				}
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}
