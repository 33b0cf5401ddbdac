package e2e

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestVersionFlagPrintsEtcdVersionFirst checks that the first line of --version matches etcd's,
// because scripts parse it.
func TestVersionFlagPrintsEtcdVersionFirst(t *testing.T) {
	out, err := run(t, binaries.server, "--version")
	if err != nil || !strings.HasPrefix(out, "etcd Version: 3.7.") {
		t.Errorf("%v\n%s", err, out)
	}
}

// TestInvalidSettingsAreRejected checks that invalid settings make the process exit with an error
// that names them, and without a goroutine trace.
func TestInvalidSettingsAreRejected(t *testing.T) {
	for _, c := range []struct {
		name  string
		args  []string
		wants []string // each must be in the output
	}{
		{"UnknownFlag", []string{"--no-such-flag=1"}, []string{"no-such-flag"}},
		{"ClientURLWithoutScheme", []string{"--listen-client-urls=127.0.0.1:2379"}, []string{"listen-client-urls"}},
		{"ClientURLWithoutPort", []string{"--listen-client-urls=http://127.0.0.1"}, []string{"127.0.0.1"}},
		{"ClientURLIsNone", []string{"--listen-client-urls=http://%zz:1"}, []string{"listen-client-urls"}},
		{"PeerURLWithPath", []string{"--listen-peer-urls=http://127.0.0.1:2380/path"}, []string{"path"}},
		{"AdvertisedURLWithoutHost", []string{"--advertise-client-urls=http://:2379:1"}, []string{"advertise-client-urls"}},
		{"NotANumber", []string{"--heartbeat-interval=soon"}, []string{"heartbeat-interval", "soon"}},
		{"ElectionShorterThanHeartbeat", []string{"--heartbeat-interval=1000", "--election-timeout=1000"}, []string{"election-timeout"}},
		{"NameNotInCluster", []string{"--name=one", "--initial-cluster=two=http://127.0.0.1:2380"}, []string{"one"}},
		{"UnknownClusterState", []string{"--initial-cluster-state=odd"}, []string{"odd"}},
		{"MissingCertificate", []string{"--listen-client-urls=https://127.0.0.1:2379", "--advertise-client-urls=https://127.0.0.1:2379",
			"--cert-file=/nonexistent/cert", "--key-file=/nonexistent/key"}, []string{"/nonexistent/"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := t.TempDir()
			log, err := os.Create(filepath.Join(dir, "log"))
			require.NoError(t, err)
			defer log.Close()
			p, err := cluster.StartProcess(cluster.ProcessOptions{Path: binaries.server,
				Args: append(c.args, "--data-dir="+filepath.Join(dir, "data")), Dir: dir, Log: log})
			require.NoError(t, err)
			select {
			case <-p.Exited():
			case <-testcluster.Context(t).Done():
				p.Signal(os.Kill)
				<-p.Exited()
				t.Error("it did not end by itself")
			}
			b, err := os.ReadFile(log.Name())
			require.NoError(t, err)
			out := string(b)
			if p.Err() == nil {
				t.Errorf("it ended without an error:\n%s", out)
			}
			for _, want := range c.wants {
				if !strings.Contains(out, want) {
					t.Errorf("the output does not name %q:\n%s", want, out)
				}
			}
			if strings.Contains(out, "goroutine ") && binaries.kvd {
				t.Errorf("a goroutine trace:\n%s", out)
			}
		})
	}
}

// TestWrongClusterTokenIsRejected checks that a member with another cluster's token is rejected,
// logs the reason, and does not harm the other members.
func TestWrongClusterTokenIsRejected(t *testing.T) {
	c := testcluster.New(t, cluster.Options{Members: 3})
	stray := c.Members[2]
	stray.SetArgs("--initial-cluster-token=another")
	for _, m := range c.Members {
		require.NoError(t, m.Start())
	}
	for _, m := range c.Members[:2] {
		require.NoError(t, m.WaitHealthy(testcluster.Context(t)))
	}
	assert.NoError(t, stray.WaitLog(testcluster.Context(t), "cluster ID mismatch"))
	if err := stray.Health(testcluster.Within(t, 5*time.Second)); err == nil {
		t.Error("the stray member calls itself healthy")
	}
	cli := testcluster.Client(t, c, c.Members[:2]...)
	if _, err := cli.Put(testcluster.Context(t), "k", "v"); err != nil {
		t.Errorf("with two members: %v", err)
	}
}

// TestForeignDataDirectoryIsRejected checks that a data directory of another cluster, another
// member or etcd is rejected, and that unrelated files are left alone.
func TestForeignDataDirectoryIsRejected(t *testing.T) {
	onlyKvd(t)
	mine := testcluster.Start(t, cluster.Options{})
	cli := testcluster.Client(t, mine)
	_, err := cli.Put(testcluster.Context(t), "k", "v")
	require.NoError(t, err)
	m := mine.Members[0]
	require.NoError(t, m.Stop(testcluster.Context(t)))
	t.Run("AnotherMember", func(t *testing.T) {
		other := testcluster.New(t, cluster.Options{Members: 2})
		o := other.Members[1]
		o.SetArgs("--data-dir=" + m.DataDir)
		startRefused(t, o, m.DataDir)
	})
	m.SetArgs()
	foreign := func(t *testing.T, file string) (*cluster.Member, string) {
		o := testcluster.New(t, cluster.Options{}).Members[0]
		path := filepath.Join(o.DataDir, file)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte("not kvd's"), 0o600))
		return o, path
	}
	untouched := func(t *testing.T, path string) {
		if b, err := os.ReadFile(path); err != nil || string(b) != "not kvd's" {
			t.Errorf("the foreign file was touched: %q, %v", b, err)
		}
	}
	t.Run("Etcds", func(t *testing.T) {
		o, path := foreign(t, "member/snap/db")
		startRefused(t, o, o.DataDir)
		untouched(t, path)
	})
	t.Run("Unknown", func(t *testing.T) {
		o, path := foreign(t, "some/file")
		require.NoError(t, o.Start())
		require.NoError(t, o.WaitHealthy(testcluster.Context(t)))
		untouched(t, path)
	})
	// The rejected starts did not harm the directory: its own member still has the data.
	require.NoError(t, m.Start())
	require.NoError(t, m.WaitHealthy(testcluster.Context(t)))
	got, err := cli.Get(testcluster.Context(t), "k")
	if err != nil || len(got.Kvs) != 1 {
		t.Errorf("after refusals: %v, %v", got, err)
	}
}

// TestDataDirectoryInUseIsRejected checks that a second process on the same directory exits, and
// that the first keeps running.
func TestDataDirectoryInUseIsRejected(t *testing.T) {
	onlyKvd(t)
	first := testcluster.Start(t, cluster.Options{Token: "same"})
	second := testcluster.New(t, cluster.Options{Token: "same"})
	m := second.Members[0]
	m.SetArgs("--data-dir=" + first.Members[0].DataDir)
	startRefused(t, m, first.Members[0].DataDir, "in use")
	if _, err := testcluster.Client(t, first).Put(testcluster.Context(t), "k", "v"); err != nil {
		t.Error(err)
	}
}

// TestEnvironmentSetsFlagsAndLastRepeatedFlagWins checks that ETCD_* variables set flags, that the
// last value of a repeated flag wins, and that both --flag=value and --flag value work.
func TestEnvironmentSetsFlagsAndLastRepeatedFlagWins(t *testing.T) {
	c := testcluster.New(t, cluster.Options{
		Env:  []string{"ETCD_MAX_TXN_OPS=3"},
		Args: []string{"--max-request-bytes=100000", "--max-request-bytes", "2000000", "--log-level=info", "--pre-vote", "--strict-reconfig-check=false"},
	})
	require.NoError(t, c.StartAll(testcluster.Context(t)))
	cli := testcluster.Client(t, c)
	if _, err := cli.Put(testcluster.Context(t), "k", strings.Repeat("v", 1900000)); err != nil {
		t.Errorf("the repeated flag did not count the last time: %v", err)
	}
	e := &env{cluster: c, cli: cli}
	_, err := e.kv().Txn(testcluster.Context(t), &pb.TxnRequest{Success: many(4, func(i int) *pb.RequestOp { return opPut(fmt.Sprint(i), "v") })})
	wantStatus(t, "four operations, three allowed by the environment", err, rpctypes.ErrGRPCTooManyOps)
}
