package migrate

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// In both cases, no key that is unchanged at the source differs from the standby's.
func TestStandbyStopsIfSourceIsWipedOrRestoredWithBump(t *testing.T) {
	t.Parallel()
	for name, reason := range map[string]string{"wiped": "the source has lost writes", "bumped": "was restored from a snapshot"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx := testContext(t)
			etcd, tool := testcluster.EtcdRelease(t, "3.6")
			u := newUndoTarget(ctx, t, cluster.Options{Binary: etcd, Token: name}).guard(nil)
			u.commit(clientv3.OpPut("kept", "1"))
			snapshot := must(u.Snapshot(ctx))
			file := writeFile(t, filepath.Join(t.TempDir(), "snapshot"), string(must(io.ReadAll(snapshot))))
			require.NoError(t, snapshot.Close())
			lost := u.commit(clientv3.OpPut("lost", "1"))
			awaitCurrent(t, u.copied, lost)

			m := u.cluster.Members[0]
			require.NoError(t, u.standby.StopAll(ctx))
			require.NoError(t, m.Kill())
			require.NoError(t, os.RemoveAll(m.DataDir))
			if name == "bumped" {
				args := []string{"snapshot", "restore", file, "--name", m.Name, "--data-dir", m.DataDir, "--bump-revision=1000", "--mark-compacted",
					"--initial-cluster", testcluster.InitialCluster(m), "--initial-advertise-peer-urls", m.PeerURL}
				out, err := exec.CommandContext(ctx, tool, append(args, "--initial-cluster-token", name)...).CombinedOutput()
				require.NoError(t, err, "%s", out)
			}
			require.NoError(t, m.Restart(ctx))
			for range 6 {
				must(u.Compact(ctx, u.commit(clientv3.OpPut("other", "v")), clientv3.WithCompactPhysical()))
			}
			require.NoError(t, u.standby.Members[0].Restart(ctx))
			r := awaitReport(t, u.copied, func(r *kvdpb.StandbyReport) bool { return r.Phase == "diverged" || r.Revision > lost })
			require.Contains(t, r.GetComparison().GetDifference(), reason)
			require.Equal(t, lost, r.Revision)
		})
	}
}
