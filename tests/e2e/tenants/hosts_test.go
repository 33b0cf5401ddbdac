package tenants

import (
	"context"
	"crypto/tls"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// hosts is the test fixture: a host cluster on which tenants can be created, and the kvctl binary
// that manages it.
type hosts struct {
	*cluster.Cluster
	t     *testing.T
	ctx   context.Context
	kvctl string
	// flags are kvctl's connection and authentication flags.
	flags []string
}

func start(t *testing.T, o cluster.Options) *hosts {
	o.Args = append(o.Args, "--tenant-domain="+cluster.TenantDomain, "--bcrypt-cost=4")
	h := &hosts{Cluster: testcluster.Start(t, o), t: t, kvctl: testcluster.Kvctl.Path(t), flags: []string{"--command-timeout=30s"}}
	h.ctx = testcluster.Within(t, 3*time.Minute)
	if certs := o.ClientTLS; certs != nil {
		h.flags = append(h.flags, "--cacert="+certs.CA, "--cert="+certs.ClientCert, "--key="+certs.ClientKey)
	}
	return h
}

// try runs kvctl with the space-separated arguments in line.
func (h *hosts) try(line string) (string, error) {
	out, err := h.Kvctl(h.ctx, h.kvctl, append(strings.Fields(line), h.flags...)...)
	return string(out), err
}

func (h *hosts) run(line string) string {
	h.t.Helper()
	out, err := h.try(line)
	require.NoError(h.t, err)
	return out
}

func (h *hosts) fails(line, why string) {
	h.t.Helper()
	_, err := h.try(line)
	require.ErrorContains(h.t, err, why)
}

// until polls until all checks pass.
func (h *hosts) until(checks func(t *assert.CollectT)) {
	h.t.Helper()
	require.EventuallyWithT(h.t, checks, testcluster.Timeout, 50*time.Millisecond)
}

// retry runs a kvctl command until it succeeds.
func (h *hosts) retry(line string) {
	h.t.Helper()
	h.until(func(t *assert.CollectT) {
		_, err := h.try(line)
		require.NoError(t, err)
	})
}

func (h *hosts) list(t require.TestingT) []*kvdpb.TenantStatus {
	out, err := h.try("tenant list --deleted -w json")
	require.NoError(t, err)
	resp := &kvdpb.TenantListResponse{}
	require.NoError(t, protojson.Unmarshal([]byte(out), resp))
	return resp.Tenants
}

// waitForMembers waits until every tenant is healthy and has the given number of running members.
func (h *hosts) waitForMembers(seats int) (all []*kvdpb.TenantStatus) {
	h.t.Helper()
	h.until(func(t *assert.CollectT) {
		all = h.list(t)
		for _, one := range all {
			require.Empty(t, one.Trouble)
			require.Len(t, one.Seats, seats)
			for _, seat := range one.Seats {
				require.Equal(t, kvdpb.Seat_SEATED, seat.State)
				require.True(t, seat.Report.GetServing())
			}
		}
	})
	return all
}

// client connects to a tenant by its host name, through the given members or all of them.
func (h *hosts) client(name string, secure *tls.Config, at ...*cluster.Member) *clientv3.Client {
	cli, err := h.TenantClient(name, secure, at...)
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = cli.Close() })
	return cli
}

// value returns the value of a key that must exist.
func (h *hosts) value(cli *clientv3.Client, key string) string {
	h.t.Helper()
	resp, err := cli.Get(h.ctx, key)
	require.NoError(h.t, err)
	require.Len(h.t, resp.Kvs, 1)
	return string(resp.Kvs[0].Value)
}

func (h *hosts) put(cli *clientv3.Client, key, value string, opts ...clientv3.OpOption) (revision int64) {
	h.t.Helper()
	resp, err := cli.Put(h.ctx, key, value, opts...)
	require.NoError(h.t, err)
	return resp.Header.Revision
}

// browser returns an HTTP client that resolves every host name to loopback.
func browser(secure *tls.Config) *http.Client {
	return &http.Client{Transport: &http.Transport{DialContext: cluster.DialAnyName, TLSClientConfig: secure, ForceAttemptHTTP2: true}}
}

// url returns the URL of a tenant's path on a member.
func url(m *cluster.Member, tenant, path string) string {
	return strings.Replace(m.ClientURL, "127.0.0.1", tenant+"."+cluster.TenantDomain, 1) + path
}

// request sends a GET, or a POST if body is not empty, and returns the response. A non-empty host
// overrides the Host header.
func (h *hosts) request(by *http.Client, url, host, body string) (code int, text string) {
	h.t.Helper()
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(h.ctx, method, url, strings.NewReader(body))
	require.NoError(h.t, err)
	req.Host = host
	resp, err := by.Do(req)
	require.NoError(h.t, err)
	defer resp.Body.Close()
	all, err := io.ReadAll(resp.Body)
	require.NoError(h.t, err)
	return resp.StatusCode, string(all)
}
