package backup

import (
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/datadir"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
	"github.com/kvd-io/kvd/version"
)

func eachRelease(t *testing.T, test func(t *testing.T, etcd, tool string)) {
	for _, release := range testcluster.EtcdReleases {
		t.Run(release, func(t *testing.T) {
			etcd, tool := testcluster.EtcdRelease(t, release)
			test(t, etcd, tool)
		})
	}
}

func TestEtcdReleasesStartFromSnapshotsAndBackups(t *testing.T) {
	testcluster.EtcdRelease(t, "3.7") // skip before the cluster starts
	const n = 200
	ctx := t.Context()
	source := testcluster.Start(t, cluster.Options{})
	testcluster.AwaitNewestLevel(t, source)
	kvctl := func(args ...string) {
		run(t, testcluster.Kvctl.Path(t), append([]string{"--endpoints", source.Members[0].ClientURL, "--user", root + ":" + rootPassword,
			"--dial-timeout", "1m", "--command-timeout", "1m"}, args...)...)
	}
	client := testcluster.Client(t, source)
	compacted := load(ctx, t, client, n, 0)
	_, err := client.Compact(ctx, compacted)
	require.NoError(t, err)
	makeUsers(ctx, t, client)
	client = testcluster.As(t, source, root, rootPassword)
	target, dir := "file://"+t.TempDir(), t.TempDir()
	kvctl("backup", "start", target)
	load(ctx, t, client, n, 5)
	makeLeases(ctx, t, client, n)
	keepAlive(ctx, t, client)
	last := load(ctx, t, client, n, 17)
	kvctl("backup", "stop")
	kvctl("backup", "restore", target, "-o", filepath.Join(dir, "backup"))
	kvctl("snapshot", "save", filepath.Join(dir, "snapshot"))
	want := besideOf(ctx, t, client)

	eachRelease(t, func(t *testing.T, etcd, tool string) {
		for _, file := range []string{"snapshot", "backup"} {
			t.Run(file, func(t *testing.T) {
				c := testcluster.New(t, cluster.Options{Binary: etcd})
				m := c.Members[0]
				run(t, tool, "snapshot", "restore", filepath.Join(dir, file), "--name", m.Name, "--data-dir", m.DataDir,
					"--initial-cluster", testcluster.InitialCluster(m), "--initial-advertise-peer-urls", m.PeerURL)
				require.NoError(t, c.StartAll(ctx))
				restored := testcluster.As(t, c, root, rootPassword)
				keepAlive(ctx, t, restored)
				if !strings.Contains(t.Name(), "/3.4/") { // besideOf needs AuthStatus, which etcd 3.4 lacks
					require.Equal(t, want, besideOf(ctx, t, restored))
				}
				lease, err := restored.TimeToLive(ctx, otherLease, clientv3.WithAttachedKeys())
				require.NoError(t, err)
				require.Len(t, lease.Keys, len(want.Keys[otherLease]))
				requireSame(ctx, t, client, restored, compacted, last)

				// A restart reads the versions that etcd has recorded in the meantime.
				require.NoError(t, m.Restart(ctx))
				put, err := testcluster.As(t, c, root, rootPassword).Put(ctx, "after", "restart")
				require.NoError(t, err)
				require.Equal(t, last+1, put.Header.Revision)
			})
		}
	})
}

func TestEtcdReleasesDoNotStartInKvdDirectory(t *testing.T) {
	eachRelease(t, func(t *testing.T, etcd, _ string) {
		m := testcluster.New(t, cluster.Options{Binary: etcd}).Members[0]
		dir, err := datadir.Open(m.DataDir)
		require.NoError(t, err)
		require.NoError(t, dir.WriteIdentity(datadir.Identity{ClusterID: 1, MemberID: 2, Level: version.Level10}))
		require.NoError(t, dir.Close())
		for _, args := range [][]string{nil, {"--wal-dir", t.TempDir()}} {
			m.SetArgs(args...)
			require.NoError(t, m.Start())
			require.Error(t, m.WaitReady(testcluster.Context(t)), "with %v", args)
			require.False(t, m.Running())
			_, err = datadir.Look(m.DataDir)
			require.NoError(t, err, "kvd must still accept its directory")
		}
	})
}

func TestEtcdReleasesHaveNoFlagThatKvdLacks(t *testing.T) {
	eachRelease(t, func(t *testing.T, etcd, _ string) {
		known := run(t, testcluster.Kvd.Path(t), "--help-all")
		help, err := exec.Command(etcd, "--help").CombinedOutput()
		require.NoError(t, err)
		flags := regexp.MustCompile(`(?m)^  (--[a-z0-9-]+)`).FindAllSubmatch(help, -1)
		require.Greater(t, len(flags), 50)
		for _, flag := range flags {
			if !regexp.MustCompile(`(?m)^  ` + string(flag[1]) + ` `).MatchString(known) {
				t.Errorf("kvd lacks %s", flag[1])
			}
		}
	})
}
