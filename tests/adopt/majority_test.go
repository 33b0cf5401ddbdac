package adopt

import (
	"bytes"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// stopWithCorruptValue writes a key, stops the cluster, and flips a bit in one member's database.
func (c *cluster) stopWithCorruptValue(corrupt *member) {
	must(c.client("").Put(testcluster.Context(c), "account", "balance=1"))(c.T)
	for _, m := range c.members {
		cli := c.client("", m)
		must(cli.Get(testcluster.Context(c), "account"))(c.T)
		must(cli.Defragment(testcluster.Context(c), m.clientURL))(c.T) // commits the database
	}
	c.signal(syscall.SIGKILL, c.members...)
	file := filepath.Join(c.paths(corrupt).Member, "snap", "db")
	require.NoError(c, os.WriteFile(file, bytes.ReplaceAll(must(os.ReadFile(file))(c.T), []byte("balance=1"), []byte("balance=0")), 0o600))
}

func TestMajorityReplacesACorruptValue(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.7", layout{members: 3})
	c.stopWithCorruptValue(c.members[1])
	c.runKvd(c.members...)
	for _, m := range c.members {
		got := must(c.serving(m).Get(testcluster.Context(t), "account", clientv3.WithSerializable()))(t)
		require.Equal(t, "balance=1", string(got.Kvs[0].Value))
		c.awaitLog(m, `check that member's disk","members":"m1 (`)
	}
}

func TestTwoMembersThatDifferDoNotFence(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.4", layout{members: 2})
	c.stopWithCorruptValue(c.members[1])
	c.runKvd(c.members...)
	for _, m := range c.members {
		c.requireUnfencedExit(m, "differ in their keys")
	}
}

// A cluster with the same URLs and token has the same IDs, as after a restore.
func TestDirectoryOfAnEarlierClusterIsNamed(t *testing.T) {
	t.Parallel()
	c := startEtcd(t, "3.7", layout{members: 3})
	cli := c.client("")
	for range 20 {
		must(cli.Put(testcluster.Context(t), "key", "outdated"))(t)
	}
	c.signal(syscall.SIGKILL, c.members...)
	outdated := c.members[0].dir
	for _, m := range c.members {
		m.dir = t.TempDir()
	}
	c.runEtcd(c.members...)
	c.awaitConvertible()
	c.signal(syscall.SIGKILL, c.members...)
	c.members[0].dir = outdated
	c.runKvd(c.members...)
	for _, m := range c.members {
		c.requireUnfencedExit(m, "the data of m0 (")
	}
}
