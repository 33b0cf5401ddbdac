package status

import (
	"archive/zip"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// These strings are private data that the support bundle must not contain, in any encoding.
const (
	privateKeyName = "private-key-name"
	privateValue   = "private-value"
	rootPassword   = "private-password"
)

// secured is a cluster with mutual TLS and a tenant. kvctl presents root's certificate.
type secured struct {
	*fixture
	tls *tls.Config
}

// TestRecoveryProceduresWorkWithTLSAndAuthentication follows the troubleshooting and recovery
// guides on a secured cluster, and checks the audit log on the way. Each step continues from the
// previous one.
func TestRecoveryProceduresWorkWithTLSAndAuthentication(t *testing.T) {
	authority := func() *cluster.Certs {
		certs, err := cluster.NewCerts(t.TempDir())
		require.NoError(t, err)
		return certs
	}
	clients := authority()
	var err error
	clients.ClientCert, clients.ClientKey, err = clients.Client(t.TempDir(), "root")
	require.NoError(t, err)
	s := &secured{fixture: start(t, cluster.Options{
		Members: 3, ClientTLS: clients, PeerTLS: authority(), TenantPorts: 1,
		Args: []string{"--bcrypt-cost=4", "--enable-pprof", "--initial-split-keys=" + privateKeyName},
	})}
	s.tls, err = clients.ClientConfig()
	require.NoError(t, err)

	s.request(t, http.MethodPost, "/v3/auth/role/add", `{"name":"unused"}`)
	s.audited(t, `"Auth/RoleAdd","target":"unused","result":"OK","user":"","certificate":"root"`)
	reader := testcluster.User{Name: "reader", Password: "pw", Role: "reader", Read: [2]string{"a", "b"}}
	testcluster.EnableAuth(t, testcluster.Client(t, s.Cluster), rootPassword, reader)
	s.request(t, http.MethodPut, "/config/local/log", `{"level":"error"}`)
	s.request(t, http.MethodPut, "/config/local/log", `{"level":"info"}`)
	s.audited(t, `"LogLevel","target":"error","result":"OK","user":"root","certificate":"root"`)
	s.must(t, "put", privateKeyName, privateValue)
	s.replaceMember(t)

	s.must(t, "tenant", "create", "a", "--client-ca", authority().CA)
	s.must(t, "--tenant=a", "put", "k", "v")
	s.must(t, "--tenant=a", "del", "k")
	s.must(t, "--tenant=a", "compaction", "2")
	for _, action := range []string{"TenantAdmin/Connect", "KV/DeleteRange", "KV/Compact"} {
		s.audited(t, `"`+action+`".*"result":"OK","user":"root","certificate":"root".*"tenant":"a"`)
	}
	s.waitHealthy(t)
	s.checkBundle(t, 3)
	require.Contains(t, s.bundle(t, "--include-key-names", "--cpu-profile-seconds=0")["shards.json"], encoded(privateKeyName))

	s.loseQuorum(t)
	s.forceNewCluster(t)
}

func encoded(text string) string { return base64.RawStdEncoding.EncodeToString([]byte(text)) }

// must runs kvctl against the first member, which stays in the cluster throughout the test. It
// requires success and returns the output.
func (s *secured) must(t *testing.T, args ...string) string {
	t.Helper()
	out, code := s.run(t, s.Members[:1], append([]string{"--command-timeout=30s", "--dial-timeout=30s"}, args...)...)
	require.Zero(t, code, "kvctl %v: %s", args, out)
	return out
}

// request sends an HTTP request with root's certificate to the first member.
func (s *secured) request(t *testing.T, method, path, body string) {
	t.Helper()
	req, err := http.NewRequestWithContext(testcluster.Context(t), method, s.Members[0].ClientURL+path, strings.NewReader(body))
	require.NoError(t, err)
	resp, err := (&http.Transport{TLSClientConfig: s.tls.Clone(), DisableKeepAlives: true}).RoundTrip(req)
	require.NoError(t, err)
	require.NoError(t, resp.Body.Close())
	require.Equal(t, http.StatusOK, resp.StatusCode, path)
}

// audited waits until any member has logged a matching audit line. pattern is a regular expression
// for the text that follows "action": in the line.
func (s *secured) audited(t *testing.T, pattern string) {
	t.Helper()
	line := regexp.MustCompile(`"msg":"audit".*"action":` + pattern)
	testcluster.Eventually(t, func(context.Context) error {
		for _, m := range s.Members {
			if line.MatchString(m.Log()) {
				return nil
			}
		}
		return fmt.Errorf("no member has logged %s", line)
	})
}

// replaceMember follows "Replace a member" in docs/members.md. Its first attempt omits --join, and
// the member's log must point that out.
func (s *secured) replaceMember(t *testing.T) {
	lost := s.Members[2]
	s.waitHealthy(t)
	require.NoError(t, lost.Kill())
	testcluster.Eventually(t, func(context.Context) error { // retry until the others are connected for 5 s
		if out, code := s.run(t, s.Members[:1], "--command-timeout=30s", "member", "remove", lost.Name); code != 0 {
			return fmt.Errorf("member remove: %s", out)
		}
		return nil
	})
	testcluster.Eventually(t, func(ctx context.Context) error {
		metrics, err := s.Members[0].Metrics(ctx)
		if peers := metrics["etcd_network_active_peers"].GetMetric(); err == nil && len(peers) != 1 {
			return fmt.Errorf("the removed member is still a peer: %v", peers)
		}
		return err
	})
	// The removal of a stopped member completes in the background. The advice must be right both
	// before and after that.
	testcluster.Eventually(t, func(context.Context) error {
		require.NoError(t, os.RemoveAll(lost.DataDir))
		before := len(lost.Log())
		require.NoError(t, lost.Start())
		select {
		case <-lost.Process().Exited():
		case <-testcluster.Context(t).Done():
			t.Fatal("the removed member keeps running")
		}
		log := lost.Log()[before:]
		if strings.Contains(log, "to add it as a new member, start it with --join") {
			return nil
		}
		require.Contains(t, log, "unless you already have, then start the member with --join")
		return errors.New("the removal is not complete")
	})
	s.join(t, lost)
	s.audited(t, `"Membership/Join","target":"`+lost.PeerURL+`","result":"OK","user":"","certificate":"server".*"remote-addr":"127`)
	s.audited(t, `"Cluster/MemberPromote".*"member":"`+lost.Name+`"`)
	s.waitHealthy(t)
}

func (s *secured) join(t *testing.T, m *cluster.Member) {
	require.NoError(t, os.RemoveAll(m.DataDir))
	m.SetArgs("--join=" + s.Members[0].PeerURL)
	require.NoError(t, m.Start())
	require.NoError(t, m.WaitReady(testcluster.Context(t)))
	cli := testcluster.Client(t, s.Cluster, m)
	testcluster.Eventually(t, func(ctx context.Context) error { // a learner rejects this read
		_, err := cli.Get(ctx, privateKeyName)
		return err
	})
}

// loseQuorum follows "When a majority is lost" in docs/recovery.md.
func (s *secured) loseQuorum(t *testing.T) {
	survivor := s.Members[0]
	cli := testcluster.Client(t, s.Cluster, survivor)
	watch := cli.Watch(testcluster.Context(t), "resumed", clientv3.WithCreatedNotify())
	require.True(t, (<-watch).Created)
	for _, m := range s.Members[1:] {
		require.NoError(t, m.Kill())
	}
	require.NoError(t, survivor.WaitLog(testcluster.Context(t), "quorum is lost"))

	for _, user := range []string{"--user=", "--user=root:" + rootPassword} {
		screen, code := s.run(t, s.Members[:1], user, "--command-timeout=30s", "--dial-timeout=30s", "status")
		require.Equal(t, 1, code, screen)
		require.Contains(t, screen, "quorum")
		require.Contains(t, s.must(t, user, "get", privateKeyName, "--consistency=s"), privateValue)
		require.Contains(t, s.must(t, user, "snapshot", "save", "--allow-partial", t.TempDir()), "+one-member-without-majority")
	}
	for _, line := range []string{"member list --consistency=s", "endpoint status", "shard list", "heat", "slow", "events", "tenant list"} {
		s.must(t, strings.Fields(line)...)
	}
	s.must(t, "--tenant=a", "snapshot", "save", filepath.Join(t.TempDir(), "tenant.db"))
	for _, args := range [][]string{{"status"}, {"get", privateKeyName, "--consistency=s"}, {"snapshot", "save", filepath.Join(t.TempDir(), "no.db")}} {
		out, code := s.run(t, s.Members[:1], append([]string{"--user=reader:pw", "--command-timeout=30s", "--dial-timeout=30s"}, args...)...)
		require.NotZero(t, code)
		require.Contains(t, out, "permission denied")
	}
	s.checkBundle(t, 1)

	require.NoError(t, s.Members[1].Start())
	testcluster.Eventually(t, func(ctx context.Context) error {
		_, err := cli.Put(ctx, "resumed", "")
		return err
	})
	resumed := <-watch
	require.NoError(t, resumed.Err())
	require.NotEmpty(t, resumed.Events, "the watch outlives the loss of quorum")
}

// forceNewCluster follows "Recover from permanent quorum loss" in docs/recovery.md.
func (s *secured) forceNewCluster(t *testing.T) {
	require.NoError(t, s.Members[1].Kill())
	survivor := s.Members[0]
	require.NoError(t, survivor.Kill())
	survivor.SetArgs("--force-new-cluster")
	require.NoError(t, survivor.Start())
	require.NoError(t, survivor.WaitReady(testcluster.Context(t)))
	s.join(t, s.Members[1])
	got, err := testcluster.As(t, s.Cluster, "root", rootPassword, s.Members[1]).Get(testcluster.Context(t), privateKeyName)
	require.NoError(t, err)
	require.Len(t, got.Kvs, 1)
	_, err = testcluster.As(t, s.Cluster, "reader", "pw", s.Members[1]).Get(testcluster.Context(t), privateKeyName)
	require.ErrorContains(t, err, "permission denied")
}

// bundle saves a support bundle through the first member, and returns its files.
func (s *secured) bundle(t *testing.T, flags ...string) map[string]string {
	path := filepath.Join(t.TempDir(), "bundle.zip")
	s.must(t, append([]string{"--user=root:" + rootPassword, "support-bundle", path}, flags...)...)
	archive, err := zip.OpenReader(path)
	require.NoError(t, err)
	defer archive.Close()
	files := map[string]string{}
	for _, f := range archive.File {
		content, err := fs.ReadFile(archive, f.Name)
		require.NoError(t, err)
		files[f.Name] = string(content)
	}
	return files
}

func (s *secured) checkBundle(t *testing.T, running int) {
	files := s.bundle(t, "--cpu-profile-seconds=1")
	summary := files["SUMMARY.txt"]
	for _, name := range []string{"status.json", "status.txt", "versions.json", "members.json", "settings.json", "shards.json", "tenants.json", "events.json"} {
		require.NotEmpty(t, files[name], "%s: %s", name, summary)
	}
	perMember := map[string]int{}
	for name, content := range files {
		if strings.HasPrefix(name, "members/") {
			perMember[filepath.Base(name)]++
		}
		for _, private := range []string{privateKeyName, privateValue, rootPassword} {
			require.NotContains(t, content, private, name)
			require.NotContains(t, content, encoded(private), name)
		}
	}
	for _, name := range []string{"status.json", "version.json", "flags.txt", "metrics.txt", "goroutines.txt", "heap.pprof", "cpu.pprof"} {
		require.Equal(t, running, perMember[name], "%s: %s", name, summary)
	}
	require.Equal(t, len(s.Members)-running, strings.Count(summary, "Not collected: members/"), summary)
}
