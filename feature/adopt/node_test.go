package adopt

import (
	"crypto/sha256"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/config"
	"github.com/kvd-io/kvd/feature/adopt/etcddir"
	adoptplan "github.com/kvd-io/kvd/feature/adopt/plan"
)

// waitingPeer serves a report and a file like a converting member, and returns that member.
func waitingPeer(t *testing.T, report *adoptplan.Report, content string) adoptplan.Member {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "snapshot.db")
	require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
	cfg := &config.Config{
		ListenPeerURLs: types.URLs{url.URL{Scheme: "http", Host: l.Addr().String()}},
		Listen:         func(string) (net.Listener, error) { return l, nil },
	}
	stop, err := servePeers(cfg, func() *adoptplan.Report { return report }, file, func(adoptplan.Member) {})
	require.NoError(t, err)
	t.Cleanup(stop)
	return adoptplan.Member{ID: report.Member, PeerURLs: []string{"http://" + l.Addr().String()}}
}

func testPeers(t *testing.T) *peers {
	p, err := newPeers(&config.Config{}, 7, adoptplan.Member{ID: 1})
	require.NoError(t, err)
	t.Cleanup(p.close)
	return p
}

func TestOnlyReportsOfTheExpectedMemberCount(t *testing.T) {
	etcd := httptest.NewServer(http.NotFoundHandler())
	defer etcd.Close()
	good := waitingPeer(t, &adoptplan.Report{Cluster: 7, Member: 2, Fence: 1<<63 + 1}, "")
	round, silent := testPeers(t).query(t.Context(), []adoptplan.Member{
		{ID: 2, PeerURLs: []string{"unix://" + filepath.Join(t.TempDir(), "missing"), good.PeerURLs[0]}},
		waitingPeer(t, &adoptplan.Report{Cluster: 8, Member: 3}, ""),
		{ID: 4, PeerURLs: good.PeerURLs},
		{ID: 5, PeerURLs: []string{etcd.URL}},
	})
	require.Equal(t, map[uint64]*adoptplan.Report{2: {Cluster: 7, Member: 2, Fence: 1<<63 + 1}}, round.Reports)
	require.Empty(t, round.Converted)
	require.ErrorContains(t, silent[3], "member 3 of cluster 8")
	require.ErrorContains(t, silent[4], "member 2 of cluster 7")
	require.EqualError(t, silent[5], "still runs etcd")
}

func TestFetchAcceptsOnlyThePlansFile(t *testing.T) {
	sum := sha256.Sum256([]byte("data"))
	plan := &adoptplan.Plan{Source: 2, SHA256: sum[:], Size: 4}
	fetch := func(stored *adoptplan.Plan, content, to string) error {
		p := testPeers(t)
		p.query(t.Context(), []adoptplan.Member{waitingPeer(t, &adoptplan.Report{Cluster: 7, Member: 2, Plan: stored}, content)})
		return p.fetch(t.Context(), plan, to)
	}
	to := filepath.Join(t.TempDir(), "copy")
	require.ErrorIs(t, fetch(plan, "date", to), errTransfer)
	require.ErrorIs(t, fetch(plan, "dat", to), errTransfer)
	require.ErrorIs(t, fetch(nil, "data", to), errTransfer)
	require.NoFileExists(t, to)
	require.NoError(t, fetch(plan, "data", to))
	copied, err := os.ReadFile(to)
	require.NoError(t, err)
	require.Equal(t, "data", string(copied))

	err = fetch(plan, "data", filepath.Join(to, "below-a-file"))
	require.Error(t, err)
	require.NotErrorIs(t, err, errTransfer)
}

func TestWaitingMemberIsAliveAndNotReady(t *testing.T) {
	for path, want := range map[string]int{"/livez": 200, "/health?exclude=NOSPACE&serializable=true": 200, "/readyz": 503, "/health": 503} {
		got := httptest.NewRecorder()
		probes().ServeHTTP(got, httptest.NewRequest(http.MethodGet, path, nil))
		require.Equal(t, want, got.Code, path)
	}
}

func TestCheckRejectsFlagsThatDoNotFit(t *testing.T) {
	for want, change := range map[string]func(*config.Config, *etcddir.Info){
		"":                       func(*config.Config, *etcddir.Info) {},
		"--force-new-cluster":    func(c *config.Config, _ *etcddir.Info) { c.ForceNewCluster = true },
		`belongs to member "m1"`: func(c *config.Config, _ *etcddir.Info) { c.Name = "m2" },
		"the conversion renames": func(c *config.Config, _ *etcddir.Info) { c.WALDir = filepath.Join(c.DataDir, "member/wal") },
		"free disk space":        func(_ *config.Config, i *etcddir.Info) { i.Bytes = 1 << 60 },
		"is inside": func(c *config.Config, _ *etcddir.Info) {
			c.WALDir = filepath.Join(t.TempDir(), "link")
			require.NoError(t, os.MkdirAll(filepath.Join(c.DataDir, "member/wal"), 0o700))
			require.NoError(t, os.Symlink(filepath.Join(c.DataDir, "member/wal"), c.WALDir))
		},
		"kvd needs that name": func(c *config.Config, _ *etcddir.Info) {
			c.WALDir = t.TempDir()
			require.NoError(t, os.Mkdir(filepath.Join(c.WALDir, "log"), 0o700))
		},
	} {
		cfg := &config.Config{Name: "m1", DataDir: t.TempDir(), DiskReserveBytes: -1}
		info := &etcddir.Info{MemberID: 1, Members: []etcddir.Member{{ID: 1, Name: "m1", PeerURLs: []string{"http://m1:2380"}}}}
		change(cfg, info)
		if want == "" {
			require.NoError(t, Check(cfg, info))
		} else {
			require.ErrorContains(t, Check(cfg, info), want)
		}
	}
}

func TestFencedDirectoryNeedsTheFlag(t *testing.T) {
	cfg := &config.Config{DataDir: filepath.Join(t.TempDir(), "data"), AdoptEtcd: true}
	require.NoError(t, Run(t.Context(), cfg, zap.NewNop()))
	require.NoDirExists(t, cfg.DataDir)

	require.NoError(t, os.MkdirAll(filepath.Join(cfg.DataDir, "etcd-member"), 0o700))
	cfg.AdoptEtcd = false
	require.ErrorContains(t, Run(t.Context(), cfg, zap.NewNop()), "start kvd with --adopt-etcd to continue")
}
