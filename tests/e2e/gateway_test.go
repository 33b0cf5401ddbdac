package e2e

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/internal/testutil"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/probe"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

func b64(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

// post sends JSON as curl does, and returns the decoded response.
func post(ctx context.Context, c *http.Client, url, body string) (map[string]any, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if token, ok := ctx.Value(gatewayToken{}).(string); ok {
		req.Header.Set("Authorization", token)
	}
	resp, err := c.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	answer := make(map[string]any)
	if err := json.NewDecoder(resp.Body).Decode(&answer); err != nil {
		return nil, fmt.Errorf("%s: %w", resp.Status, err)
	}
	if resp.StatusCode != http.StatusOK {
		return answer, fmt.Errorf("%s: %v", resp.Status, answer)
	}
	return answer, nil
}

// gatewayToken is the context key for the auth token that post sends.
type gatewayToken struct{}

// TestJSONGatewayServesKeysWatchesLeasesAndLocks checks that a client can put, get, watch (by HTTP
// stream and by WebSocket), grant leases, lock and run elections through the JSON gateway alone. It
// runs with and without TLS, and with an auth token.
func TestJSONGatewayServesKeysWatchesLeasesAndLocks(t *testing.T) {
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprintf("secure=%v", secure), func(t *testing.T) {
			o := cluster.Options{Args: []string{"--bcrypt-cost=4"}}
			var conf *tls.Config
			if secure {
				certs, err := cluster.NewCerts(t.TempDir())
				require.NoError(t, err)
				// The gateway ignores a certificate's common name, so with authentication enabled
				// it rejects such clients. See TestClientCertificateCommonNameIdentifiesUser.
				o.ClientTLS, o.Args = certs, append(o.Args, "--client-cert-auth=false")
				conf, err = certs.ClientConfig()
				require.NoError(t, err)
			}
			c := testcluster.Start(t, o)
			browser := &http.Client{Transport: &http.Transport{TLSClientConfig: conf}}
			testGateway(t, c.Members[0].ClientURL, browser, conf)
			testGatewayLocks(t, testcluster.Context(t), c.Members[0].ClientURL, browser)
			testGatewayToken(t, c.Members[0].ClientURL, browser)
		})
	}
}

func testGateway(t *testing.T, url string, c *http.Client, conf *tls.Config) {
	defer c.CloseIdleConnections()
	ctx := testcluster.Context(t)
	put, err := post(ctx, c, url+"/v3/kv/put", fmt.Sprintf(`{"key":%q,"value":%q}`, b64("k"), b64("v")))
	require.NoError(t, err)
	rev := put["header"].(map[string]any)["revision"].(string)
	got, err := post(ctx, c, url+"/v3/kv/range", fmt.Sprintf(`{"key":%q}`, b64("k")))
	require.NoError(t, err)
	if kv := got["kvs"].([]any)[0].(map[string]any); kv["value"] != b64("v") || kv["mod_revision"] != rev || got["count"] != "1" {
		t.Errorf("got %v", got)
	}
	txn := fmt.Sprintf(`{"compare":[{"key":%[1]q,"target":"VALUE","value":%[2]q}],"success":[{"request_put":{"key":%[1]q,"value":%[3]q}}]}`,
		b64("k"), b64("v"), b64("w"))
	if got, err = post(ctx, c, url+"/v3/kv/txn", txn); err != nil || got["succeeded"] != true {
		t.Errorf("txn: %v, %v", got, err)
	}
	if got, err = post(ctx, c, url+"/v3/kv/put", `{}`); err == nil || got["code"] != float64(3) {
		t.Errorf("an empty key: %v, %v", got, err)
	}

	// Both watches start at the first put's revision, so they see both writes.
	create := fmt.Sprintf(`{"create_request":{"key":%q,"start_revision":%q}}`, b64("k"), rev)
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/v3/watch", strings.NewReader(create))
	require.NoError(t, err)
	resp, err := c.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	lines := bufio.NewReader(resp.Body)
	wantEvents(t, "stream", func() ([]byte, error) { return lines.ReadBytes('\n') })

	conn, answer, err := (&websocket.Dialer{TLSClientConfig: conf}).DialContext(ctx, strings.Replace(url, "http", "ws", 1)+"/v3/watch", nil)
	require.NoError(t, err)
	answer.Body.Close()
	defer conn.Close()
	require.NoError(t, conn.WriteMessage(websocket.TextMessage, []byte(create)))
	wantEvents(t, "websocket", func() ([]byte, error) { _, m, err := conn.ReadMessage(); return m, err })
}

// testGatewayLocks uses leases, locks and elections through the JSON gateway.
func testGatewayLocks(t *testing.T, ctx context.Context, url string, c *http.Client) {
	defer c.CloseIdleConnections()
	call := func(path, format string, args ...any) map[string]any {
		t.Helper()
		got, err := post(ctx, c, url+path, fmt.Sprintf(format, args...))
		require.NoError(t, err, "%s", path)
		return got
	}
	lease := call("/v3/lease/grant", `{"TTL":60}`)["ID"].(string)
	call("/v3/kv/put", `{"key":%q,"lease":%q}`, b64("leased"), lease)
	if got := call("/v3/lease/timetolive", `{"ID":%q,"keys":true}`, lease); fmt.Sprint(got["keys"]) != "["+b64("leased")+"]" || got["grantedTTL"] != "60" {
		t.Errorf("time to live: %v", got)
	}
	if got := call("/v3/lease/keepalive", `{"ID":%q}`, lease); got["result"].(map[string]any)["TTL"] != "60" {
		t.Errorf("keep-alive: %v", got)
	}

	held := call("/v3/lock/lock", `{"name":%q,"lease":%q}`, b64("lock"), lease)
	if binaries.kvd {
		// Test a lock request that times out on kvd only. On etcd, the request of a disconnected
		// client keeps waiting, and then holds the lock until its lease expires.
		impatient, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
		defer cancel()
		if got, err := post(impatient, c, url+"/v3/lock/lock", fmt.Sprintf(`{"name":%q}`, b64("lock"))); err == nil {
			t.Errorf("two hold one lock: %v, %v", held, got)
		}
	}
	call("/v3/lock/unlock", `{"key":%q}`, held["key"])
	held = call("/v3/lock/lock", `{"name":%q}`, b64("lock"))
	call("/v3/lock/unlock", `{"key":%q}`, held["key"])

	leader := call("/v3/election/campaign", `{"name":%q,"value":%q,"lease":%q}`, b64("el"), b64("v"), lease)["leader"]
	told, err := json.Marshal(leader)
	require.NoError(t, err)
	if got := call("/v3/election/leader", `{"name":%q}`, b64("el")); got["kv"].(map[string]any)["value"] != b64("v") {
		t.Errorf("leader: %v", got)
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url+"/v3/election/observe", strings.NewReader(fmt.Sprintf(`{"name":%q}`, b64("el"))))
	require.NoError(t, err)
	if token, ok := ctx.Value(gatewayToken{}).(string); ok {
		req.Header.Set("Authorization", token)
	}
	resp, err := c.Do(req)
	require.NoError(t, err)
	defer resp.Body.Close()
	lines := bufio.NewReader(resp.Body)
	for _, value := range []string{"v", "w"} {
		if value != "v" {
			call("/v3/election/proclaim", `{"leader":%s,"value":%q}`, told, b64(value))
		}
		line, err := lines.ReadString('\n')
		if err != nil || !strings.Contains(line, b64(value)) {
			t.Errorf("observed %s, %v; want %s", line, err, value)
		}
	}
	call("/v3/election/resign", `{"leader":%s}`, told)
	call("/v3/lease/revoke", `{"ID":%q}`, lease)
	if got := call("/v3/kv/range", `{"key":%q}`, b64("leased")); got["count"] != nil {
		t.Errorf("after the lease: %v", got)
	}
}

// testGatewayToken creates and authenticates users through the JSON gateway alone.
func testGatewayToken(t *testing.T, url string, c *http.Client) {
	defer c.CloseIdleConnections()
	ctx := testcluster.Context(t)
	for _, call := range [][2]string{
		{"user/add", `{"name":"root","password":"rootpw"}`}, {"user/grant", `{"user":"root","role":"root"}`},
		{"user/add", `{"name":"alice","password":"alicepw"}`}, {"role/add", `{"name":"r"}`},
		{"role/grant", fmt.Sprintf(`{"name":"r","perm":{"permType":"READWRITE","key":%q,"range_end":%q}}`, b64("a/"), b64("a0"))},
		{"user/grant", `{"user":"alice","role":"r"}`}, {"enable", `{}`},
	} {
		if _, err := post(ctx, c, url+"/v3/auth/"+call[0], call[1]); err != nil {
			t.Fatalf("%s: %v", call[0], err)
		}
	}
	as := func(user string) context.Context {
		got, err := post(ctx, c, url+"/v3/auth/authenticate", fmt.Sprintf(`{"name":%q,"password":"%spw"}`, user, user))
		require.NoError(t, err, "authenticate")
		return context.WithValue(ctx, gatewayToken{}, got["token"])
	}
	testGatewayLocks(t, as("root"), url, c)
	alice := as("alice")
	if binaries.kvd { // etcd closes the stream without an error
		got, err := post(ctx, c, url+"/v3/election/observe", fmt.Sprintf(`{"name":%q}`, b64("a/k")))
		if err == nil || errorCode(got) != 3 {
			t.Errorf("anonymous observe: %v, %v", got, err)
		}
	}
	for what, want := range map[string]struct {
		ctx        context.Context
		path, body string
		code       float64
	}{
		"put":            {alice, "kv/put", `{"key":%q}`, 0},
		"lock":           {alice, "lock/lock", `{"name":%q}`, 0},
		"campaign":       {alice, "election/campaign", `{"name":%q}`, 0},
		"leader":         {alice, "election/leader", `{"name":%q}`, 0},
		"anonymous lock": {ctx, "lock/lock", `{"name":%q}`, 3},
		"anonymous put":  {ctx, "kv/put", `{"key":%q}`, 3},
		"forged token":   {context.WithValue(ctx, gatewayToken{}, "x.1"), "kv/put", `{"key":%q}`, 16},
	} {
		t.Run(what, func(t *testing.T) {
			if what == "leader" {
				// The election has no leader to return until a client has campaigned.
				_, err := post(alice, c, url+"/v3/election/campaign", fmt.Sprintf(`{"name":%q}`, b64("a/leader")))
				require.NoError(t, err)
			}
			got, err := post(want.ctx, c, url+"/v3/"+want.path, fmt.Sprintf(want.body, b64("a/"+what)))
			if want.code == 0 && err != nil || want.code != 0 && !refusedBy(got, want.code) {
				t.Errorf("answered %v, %v", got, err)
			}
			if want.code != 0 {
				return
			}
			foreign := fmt.Sprintf(want.body, b64("b/k"))
			if got, err := post(want.ctx, c, url+"/v3/"+want.path, foreign); err == nil || !refusedBy(got, 7) {
				t.Errorf("outside of what alice may: %v, %v", got, err)
			}
		})
	}
}

// refusedBy reports whether a response is an error with the given gRPC code. On etcd it also
// accepts Unknown (2), because etcd's lock service does not preserve the original code.
func refusedBy(answer map[string]any, code float64) bool {
	got := errorCode(answer)
	return got == code || !binaries.kvd && got == 2
}

// errorCode returns the gRPC code of a failed call or stream.
func errorCode(answer map[string]any) float64 {
	if e, ok := answer["error"].(map[string]any); ok {
		answer = e
	}
	code, _ := answer["code"].(float64)
	return code
}

// wantEvents reads two events from a JSON watch stream, and checks that their values are "v" and
// "w".
func wantEvents(t *testing.T, what string, next func() ([]byte, error)) {
	t.Helper()
	var values []string
	for len(values) < 2 {
		line, err := next()
		require.NoError(t, err, "%s", what)
		var message struct {
			Result struct {
				Events []struct{ KV struct{ Value []byte } }
			}
		}
		if err := json.Unmarshal(line, &message); err != nil {
			t.Fatalf("%s: %v in %s", what, err, line)
		}
		for _, e := range message.Result.Events {
			values = append(values, string(e.KV.Value))
		}
	}
	if fmt.Sprint(values) != "[v w]" {
		t.Errorf("%s saw %v", what, values)
	}
}

// TestHTTPAndMetricsCanListenOnSeparatePorts checks that the HTTP endpoints and the metrics can
// have their own ports, and that a member serves several client URLs, including a Unix socket.
func TestHTTPAndMetricsCanListenOnSeparatePorts(t *testing.T) {
	onlyKvd(t)
	c := testcluster.New(t, cluster.Options{})
	m := c.Members[0]
	var urls []string
	for range 2 {
		urls = append(urls, "http://"+testutil.LoopbackAddress(t))
	}
	socket := filepath.Join(t.TempDir(), "client.sock")
	m.SetArgs("--listen-client-http-urls="+urls[0], "--listen-metrics-urls="+urls[1],
		"--listen-client-urls="+m.ClientURL+",unix://"+socket, "--log-level=debug")
	require.NoError(t, m.Start())
	ctx := testcluster.Context(t)
	require.NoError(t, m.WaitReady(ctx))
	get := func(c *http.Client, url string) int {
		code, _, _ := probe.Get(ctx, c, url) // 0 if the request fails
		return code
	}
	defer http.DefaultClient.CloseIdleConnections()
	// The member serves clients shortly before /readyz succeeds, so wait for that too.
	require.NoError(t, m.WaitLog(ctx, "this member's replicas have caught up"))
	for url, want := range map[string]int{
		urls[0] + "/version": 200, urls[0] + "/health": 200, urls[0] + "/debug/requests": 200,
		urls[1] + "/version": 404, urls[1] + "/readyz": 200, urls[1] + "/metrics": 200,
		m.ClientURL + "/health": 0,
	} {
		if code := get(http.DefaultClient, url); code != want {
			t.Errorf("%s answers %d, not %d", url, code, want)
		}
	}
	if _, err := post(ctx, http.DefaultClient, urls[0]+"/v3/kv/put", fmt.Sprintf(`{"key":%q}`, b64("k"))); err != nil {
		t.Error(err)
	}
	out, err := run(t, binaries.etcdctl, "--endpoints=unix://"+socket, "get", "k", "--print-value-only")
	assert.NoError(t, err, "etcdctl over a unix socket:\n%s", out)
	if conn, err := net.Dial("unix", socket); err != nil {
		t.Error(err)
	} else {
		conn.Close()
	}
}
