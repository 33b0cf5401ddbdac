package tenants

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

const noSuchTenantMessage = "there is no tenant of this name that lets this client in"

// refused checks the error that an unauthorized client gets.
func (h *hosts) refused(cli *clientv3.Client) {
	h.t.Helper()
	_, err := cli.Put(h.ctx, "intruder", "")
	require.Equal(h.t, codes.PermissionDenied, status.Code(err), err)
	require.ErrorContains(h.t, err, noSuchTenantMessage)
}

// TestTenantsAreIsolated checks that a tenant can neither see nor affect another tenant or the host
// cluster. It connects by host name and by port, to hosts with and without a member of the tenant.
func TestTenantsAreIsolated(t *testing.T) {
	t.Parallel()
	h := start(t, cluster.Options{Members: 4, TenantPorts: 2})
	h.run("tenant create marked --port")
	h.run("tenant create plain")
	first := testcluster.Client(t, h.Cluster)
	ids := map[uint64]bool{}
	for _, name := range []string{"marked", "plain"} {
		events := h.client(name, nil).Watch(h.ctx, "", clientv3.WithPrefix(), clientv3.WithRev(1))
		for i, m := range h.Members {
			require.EqualValues(t, 2+i, h.put(h.client(name, nil, m), name+"/key", name))
			told := <-events
			require.Len(t, told.Events, 1)
			require.Equal(t, name, string(told.Events[0].Kv.Value))
			ids[told.Header.ClusterId] = true
		}
	}
	require.Len(t, ids, 2)
	for _, m := range h.Members {
		require.Equal(t, "marked", h.value(testcluster.Dial(h.t, clientv3.Config{Endpoints: []string{m.TenantURL(1)}}), "marked/key"))
	}

	marked, plain := h.client("marked", nil), h.client("plain", nil)
	lease, err := marked.Grant(h.ctx, 600)
	require.NoError(t, err)
	_, err = plain.Put(h.ctx, "k", "", clientv3.WithLease(lease.ID))
	require.ErrorIs(t, err, rpctypes.ErrLeaseNotFound)
	_, err = marked.Compact(h.ctx, 5)
	require.NoError(t, err)
	_, err = plain.Get(h.ctx, "plain/key", clientv3.WithRev(2))
	require.NoError(t, err)
	h.run("--tenant marked shard split marked/m")
	members, err := plain.MemberList(h.ctx)
	require.NoError(t, err)
	require.Len(t, members.Members, 3)
	for _, m := range members.Members {
		require.Contains(t, m.ClientURLs[0], "//plain."+cluster.TenantDomain)
	}

	// Nothing that the tenant "plain" can read may reveal the tenant "marked" or details of the
	// host process.
	web := browser(nil)
	for _, m := range h.Members {
		for path, body := range map[string]string{
			"/metrics": "", "/v3/kv/range": `{"key":"AA==","range_end":"AA=="}`, "/v3/shardadmin/status": `{"busiest":100}`, "/v3/shardadmin/list": "{}",
			"/v3/shardadmin/requests": "{}", "/v3/shardadmin/watches": "{}", "/v3/lease/leases": "{}", "/health": "", "/console/": "",
		} {
			code, text := h.request(web, url(m, "plain", path), "", body)
			require.Equal(t, http.StatusOK, code, "%s: %s", path, text)
			for _, secret := range []string{"marked", "bWFya2Vk", m.DataDir, "go_goroutines",
				"process_", "kvd_store_", "etcd_disk_wal", "cpu_micros", "kvd_tenant_"} {
				require.NotContains(t, text, secret, path)
			}
		}
		for _, path := range []string{"/debug/vars", "/config/local/log"} {
			code, _ := h.request(web, url(m, "plain", path), "", "")
			require.Equal(t, http.StatusNotFound, code, path)
		}
	}
	_, err = kvdpb.NewTenantAdminClient(plain.ActiveConnection()).List(h.ctx, &kvdpb.TenantListRequest{})
	require.Equal(t, codes.Unimplemented, status.Code(err))

	// A host name that only resembles a tenant's name must be rejected. So must a request for one
	// tenant on a connection that was made for another.
	for _, name := range []string{"marke", "marked-", "x.marked", "marked.kvd.test"} {
		h.refused(h.client(name, nil))
	}
	require.Equal(t, "marked", h.value(h.client("MARKED", nil), "marked/key"))
	m := h.Members[0]
	for _, own := range []string{m.ClientURL + "/health", url(m, "plain", "/health")} {
		code, _ := h.request(web, own, "", "")
		require.Equal(t, http.StatusOK, code)
		code, _ = h.request(web, own, "marked."+cluster.TenantDomain, "")
		require.Equal(t, http.StatusMisdirectedRequest, code)
	}
	all, err := first.Get(h.ctx, "", clientv3.WithPrefix())
	require.NoError(t, err)
	require.Empty(t, all.Kvs)
	require.EqualValues(t, 1, all.Header.Revision)

	// A tenant cannot run operations that affect anything outside it.
	_, err = plain.MemberRemove(h.ctx, members.Members[0].ID)
	require.ErrorContains(t, err, "whose members follow its hosts")
	admin := kvdpb.NewShardAdminClient(plain.ActiveConnection())
	_, err = admin.ChangeSetting(h.ctx, &kvdpb.ChangeSettingRequest{Name: "backup-target", Value: "file://" + t.TempDir()})
	require.Equal(t, codes.PermissionDenied, status.Code(err))
	_, err = kvdpb.NewBackupAdminClient(plain.ActiveConnection()).Change(h.ctx, &kvdpb.BackupChangeRequest{Target: "file://" + t.TempDir()})
	require.Equal(t, codes.PermissionDenied, status.Code(err))
	_, err = admin.RemoveMember(h.ctx, &kvdpb.RemoveMemberRequest{MemberId: members.Members[0].ID, Force: true})
	require.Error(t, err)
	h.fails("--tenant plain cluster settings set replicas 1", "cannot be set")
	h.run("--tenant plain cluster settings set merge-small off")
}

// TestTokensAreValidInOneTenantOnly checks that root's token in one cluster is invalid in another,
// although the members share one JWT key.
func TestTokensAreValidInOneTenantOnly(t *testing.T) {
	t.Parallel()
	_, key, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	der, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(t, err)
	keyFile := filepath.Join(t.TempDir(), "jwt.key")
	require.NoError(t, os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der}), 0o600))
	h := start(t, cluster.Options{Args: []string{"--auth-token=jwt,sign-method=EdDSA,priv-key=" + keyFile, allowHostAccess}})
	h.run("tenant create a")
	h.run("tenant create b")
	first := testcluster.Client(t, h.Cluster)
	clients, tokens := []*clientv3.Client{h.client("a", nil), h.client("b", nil), first}, []string{}
	for i, where := range []string{"--tenant a ", "--tenant b ", ""} {
		for _, line := range []string{"user add root:secret", "role add root", "user grant-role root root", "auth enable"} {
			h.run(where + line)
		}
		resp, err := clients[i].Authenticate(h.ctx, "root", "secret")
		require.NoError(t, err)
		tokens = append(tokens, resp.Token)
	}
	for i, cli := range clients {
		for j, token := range tokens {
			_, err := cli.Put(metadata.AppendToOutgoingContext(h.ctx, "token", token), "k", "")
			require.Equal(t, i == j, err == nil, "token %d at %d: %v", j, i, err)
		}
	}
	// The host cluster's root user can administer a tenant without a password for that tenant.
	h.fails("--tenant a get k", "user name is empty")
	h.fails("tenant list", "user name is empty")
	h.run("--user root:secret --tenant a user add somebody:secret")
}

// TestCertificatesAreValidInOneTenantOnly checks that a tenant with a CA accepts that CA's
// certificates as the users that they name, on hosts with and without a tenant member.
func TestCertificatesAreValidInOneTenantOnly(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	authority := func() *cluster.Certs {
		c, err := cluster.NewCerts(t.TempDir())
		require.NoError(t, err)
		return c
	}
	members, a, b := authority(), authority(), authority()
	var err error
	members.ServerCert, members.ServerKey, err = members.Issue(t.TempDir(), "server", cluster.Subject{Hosts: []string{"*." + cluster.TenantDomain}})
	require.NoError(t, err)
	_, _, err = b.Issue(dir, "b", cluster.Subject{Hosts: []string{"b." + cluster.TenantDomain}})
	require.NoError(t, err)
	h := start(t, cluster.Options{Members: 4, ClientTLS: members, Args: []string{"--tenant-cert-dir=" + dir}})
	h.run("tenant create a --client-ca " + a.CA)
	h.run("tenant create b --client-ca " + b.CA)
	const exposed = "are root of every tenant"
	h.until(func(t *assert.CollectT) {
		out, err := h.try("status -w json")
		require.NoError(t, err)
		require.NotContains(t, out, exposed)
	})

	// While the host cluster has authentication disabled, a tenant must have its own client CA.
	// Otherwise, the tenant's clients would use certificates that also give them full access to the
	// host cluster.
	snapshot := filepath.Join(t.TempDir(), "a.db")
	h.run("--tenant a snapshot save " + snapshot)
	for _, line := range []string{"tenant create open", "tenant set a --client-ca=", "tenant restore a " + snapshot + " --client-ca="} {
		h.fails(line, "needs a client CA")
	}
	for _, line := range []string{"user add root:secret", "user grant-role root root", "auth enable"} {
		h.run(line)
	}
	h.run("--user root:secret tenant create open")
	h.fails("auth disable", "user name not found")
	h.fails("--user root:secret auth disable", "cannot disable authentication")
	h.flags = append(h.flags, "--user=root:secret")

	// kvctl has no certificate for the tenant, so it reaches each member through the host cluster.
	h.waitForMembers(3)
	h.until(func(t *assert.CollectT) {
		for _, command := range []string{"endpoint status", "endpoint hashkv"} {
			out, err := h.try("--tenant a " + command + " --cluster")
			require.NoError(t, err)
			require.Equal(t, 3, strings.Count(out, "tenant-a."), out)
		}
		for _, command := range []string{"endpoint health", "defrag"} {
			_, err := h.try("--tenant a " + command + " --cluster")
			require.NoError(t, err)
		}
		out, err := h.try("--tenant a status -w json")
		require.NoError(t, err)
		require.NotContains(t, out, os.TempDir(), "a path of the hosts")
	})
	h.fails("tenant create c --client-ca "+a.CA, "is also the CA of tenant a")
	h.fails("tenant set open --client-ca "+members.CA, "is also a CA that the members trust")
	h.fails("tenant set open --client-ca "+a.ServerKey, "that is not a certificate")
	for _, name := range []string{"a", "open"} {
		for _, line := range []string{"user add root --no-password", "role add root", "user grant-role root root", "auth enable"} {
			h.run("--tenant " + name + " " + line)
		}
	}
	// as returns a client TLS configuration that trusts the CA in server, and presents a
	// certificate for user that signer has signed. All configurations share one session cache, so
	// clients try to resume one tenant's TLS session with another tenant.
	tickets := anyNameCache{tls.NewLRUClientSessionCache(1)}
	as := func(server, signer *cluster.Certs, user string) *tls.Config {
		conf, err := server.AnonymousConfig()
		require.NoError(t, err)
		conf.ClientSessionCache = tickets
		if signer != nil {
			cert, key, err := signer.Client(t.TempDir(), user)
			require.NoError(t, err)
			pair, err := tls.LoadX509KeyPair(cert, key)
			require.NoError(t, err)
			conf.Certificates = []tls.Certificate{pair}
		}
		return conf
	}
	for i, m := range h.Members {
		h.put(h.client("a", as(members, a, "root"), m), "k", fmt.Sprint(i))
		_, err = h.client("a", as(members, a, "stranger"), m).Get(h.ctx, "k")
		require.ErrorIs(t, err, rpctypes.ErrPermissionDenied)
		for _, signer := range []*cluster.Certs{b, members, nil} {
			h.refused(h.client("a", as(members, signer, "root"), m))
		}
		h.refused(h.client("none", as(members, a, "root"), m))
		h.put(h.client("b", as(b, b, "root"), m), "k", "")
		_, err = h.client("open", as(members, members, "root"), m).Get(h.ctx, "k")
		require.ErrorIs(t, err, rpctypes.ErrUserEmpty, "a name that the members' CA has signed is no user there")
		code, text := h.request(browser(as(members, a, "root")), url(m, "a", "/health"), "", "")
		require.Equal(t, http.StatusOK, code, text)
		code, text = h.request(browser(as(members, b, "root")), url(m, "a", "/health"), "", "")
		require.Equal(t, http.StatusMisdirectedRequest, code)
		require.Contains(t, text, noSuchTenantMessage)
	}

	require.Regexp(t, `"audit".*"tenant": ?"a".*"ClientCertificate".*"root"`, h.Members[0].LogTail(1<<20))

	// A proxy with a connection pool may send a tenant's call over a connection to the host
	// cluster.
	pooled, err := grpc.NewClient("passthrough:///"+h.Members[0].Address, grpc.WithTransportCredentials(credentials.NewTLS(as(members, members, "root"))),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			return cluster.DialAnyName(ctx, "tcp", address)
		}))
	require.NoError(t, err)
	defer pooled.Close()
	_, err = pb.NewKVClient(pooled).Put(h.ctx, &pb.PutRequest{Key: []byte("k")}, grpc.CallAuthority("a."+cluster.TenantDomain))
	require.ErrorContains(t, err, "this connection was not made for the name")

	// Replacing the CA closes the connections that the old CA authorized.
	before := h.client("a", as(members, a, "root"))
	h.put(before, "k", "")
	h.run("tenant set a --client-ca " + authority().CA)
	_, err = before.Get(h.ctx, "k")
	require.ErrorContains(t, err, noSuchTenantMessage)

	// A member with the override disables authentication, and its status then shows a warning.
	h.restart(h.Members[0], allowHostAccess)
	for _, step := range [][2]string{{"auth disable", "Disabled"}, {"status -w json", exposed}} {
		h.until(func(t *assert.CollectT) {
			out, err := h.Members[0].Kvctl(h.ctx, h.kvctl, append(strings.Fields(step[0]), h.flags...)...)
			require.NoError(t, err)
			require.Contains(t, string(out), step[1])
		})
	}
}

// anyNameCache is a TLS session cache that offers the most recent ticket to every server name.
type anyNameCache struct{ tls.ClientSessionCache }

func (c anyNameCache) Get(string) (*tls.ClientSessionState, bool) {
	return c.ClientSessionCache.Get("")
}
func (c anyNameCache) Put(_ string, s *tls.ClientSessionState) { c.ClientSessionCache.Put("", s) }
