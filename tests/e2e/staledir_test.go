package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestStaleDataDirectoryIsRejected starts a member on an outdated copy of its data directory, and
// also starts a second process on such a copy while the member runs. The other members remember,
// even across their own restart, that the member has run since the copy was made. Both processes
// must therefore exit and log why, while the other members keep running.
func TestStaleDataDirectoryIsRejected(t *testing.T) {
	onlyKvd(t)
	c := testcluster.Start(t, cluster.Options{Members: 3})
	m := c.Members[2]
	healthy := testcluster.Client(t, c, c.Members[:2]...)
	keys := 0
	put := func(cli *clientv3.Client) {
		t.Helper()
		keys++
		_, err := cli.Put(testcluster.Context(t), fmt.Sprintf("k%d", keys), "v")
		require.NoError(t, err)
	}
	put(healthy)
	must(t, "stop", m.Stop(testcluster.Context(t)))
	image, twin, newest := filepath.Join(m.Dir, "image"), filepath.Join(m.Dir, "twin"), filepath.Join(m.Dir, "newest")
	must(t, "copy", os.CopyFS(image, os.DirFS(m.DataDir)))
	must(t, "copy", os.CopyFS(twin, os.DirFS(m.DataDir)))
	must(t, "start", c.StartAll(testcluster.Context(t)))
	put(testcluster.Client(t, c, m))

	t.Run("Twin", func(t *testing.T) {
		args := append(m.Args(), "--data-dir="+twin)
		for _, flag := range []string{"peer", "client"} {
			port, err := testutil.ReservePort()
			must(t, "reserve a port", err)
			defer port.Release()
			args = append(args, fmt.Sprintf("--listen-%s-urls=http://127.0.0.1:%d", flag, port.Number))
		}
		out, err := run(t, binaries.server, args...)
		if err == nil {
			t.Error("the copy ended without an error")
		}
		wantTexts(t, out, "this data directory is not the newest one of its member", "kvctl member remove")
		put(testcluster.Client(t, c, m))
	})

	t.Run("Older", func(t *testing.T) {
		must(t, "stop", c.StopAll(testcluster.Context(t)))
		must(t, "move", os.Rename(m.DataDir, newest))
		must(t, "move", os.Rename(image, m.DataDir))
		for _, other := range c.Members[:2] {
			must(t, "start", other.Start())
		}
		startRefused(t, m, "seen in a later run", "kvctl member remove")
		waitServing(t, healthy)
		put(healthy)
		startRefused(t, m, "this data directory is not the newest one of its member")

		must(t, "remove", os.RemoveAll(m.DataDir))
		must(t, "move back", os.Rename(newest, m.DataDir))
		must(t, "start", c.StartAll(testcluster.Context(t)))
		got, err := testcluster.Client(t, c, m).Get(testcluster.Context(t), "k", clientv3.WithPrefix())
		must(t, "get", err)
		if len(got.Kvs) != keys {
			t.Errorf("%d keys of %d", len(got.Kvs), keys)
		}
	})
}
