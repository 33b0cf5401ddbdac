package api

import (
	"crypto/tls"
	"net/http"
	"strings"
	"testing"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/console"
)

// With the default --cors, any web page may call etcd's routes. kvd's own routes accept only the
// same origin and origins that are listed explicitly.
func TestCrossOriginRequestsAreRejectedOnlyOnKVDSpecificRoutes(t *testing.T) {
	const evil, named = "https://evil.example", "https://ops.example"
	for _, cors := range [][]string{{"*"}, nil, {"*", named}, {named}} {
		f := newFixture(t, func(c *Config) {
			withConsole(c)
			c.CORS = cors
		})
		trusted := http.StatusForbidden
		if len(cors) > 0 && cors[len(cors)-1] == named {
			trusted = http.StatusOK
		}
		for i, row := range []struct {
			code    int
			headers []string
		}{
			{200, nil}, // curl, and programs
			{200, []string{"Sec-Fetch-Site", "same-origin", "Origin", "http://" + f.addr}},
			{200, []string{"Sec-Fetch-Site", "none"}},
			{200, []string{"Origin", "http://" + f.addr}}, // no Sec-Fetch-Site without TLS
			{200, []string{"Origin", "http://proxy.example", console.PageHeader, "page"}},
			{403, []string{"Origin", evil}},
			{403, []string{"Origin", "null"}},
			{403, []string{"Origin", "*"}},
			{403, []string{"Origin", "http://127.0.0.1:1"}},
			{403, []string{"Origin", evil, "Sec-Fetch-Site", "cross-site", console.PageHeader, "page"}},
			{403, []string{"Origin", evil, "Sec-Fetch-Site", "same-site"}},
			{trusted, []string{"Origin", named, "Sec-Fetch-Site", "cross-site"}},
		} {
			for _, path := range []string{"/v3/shardadmin/cancel", "/v3beta/shardadmin/cancel"} {
				f.operations.requested = ""
				code, body, head := f.post(path, `{"id":"4"}`, row.headers...)
				require.Equal(t, row.code, code, "%v %d: %s", cors, i, body)
				require.Equal(t, code == 200, f.operations.requested != "")
				require.NotEqual(t, "*", head.Get("Access-Control-Allow-Origin"))
			}
			code, body, _ := f.post("/v3/kv/put", `{"key":"Zm9v"}`, row.headers...)
			require.Equal(t, 200, code, "as in etcd: %s", body)
		}

		for path, want := range map[string]map[string]string{
			"/v3/kv/put":                      {evil: "*", named: "*"},
			"/v3/undo/write":                  {evil: "", named: named},
			"/v3/history/versions":            {evil: "", named: named},
			"/v3/shardadmin/cancel":           {evil: "", named: named},
			"/kvdpb.ShardAdmin/ChangeSetting": {evil: "", named: named},
			"/config/local/log":               {evil: "", named: named},
			"/console/app.js":                 {evil: "", named: named},
		} {
			for origin, allowed := range want {
				if trusted != 200 && allowed == named {
					allowed = ""
				}
				if len(cors) == 1 && cors[0] == named && allowed == "*" {
					allowed = map[string]string{named: named}[origin]
				}
				r, err := http.NewRequest(http.MethodOptions, "http://"+f.addr+path, nil)
				require.NoError(t, err)
				r.Header.Set("Origin", origin)
				resp, err := http.DefaultClient.Do(r)
				require.NoError(t, err)
				require.NoError(t, resp.Body.Close())
				require.Equal(t, allowed, resp.Header.Get("Access-Control-Allow-Origin"), "%v: %s for %s", cors, path, origin)
			}
		}

		// Cross-site links to the console work. A WebSocket counts as a call, although it starts
		// with a GET.
		r, err := http.NewRequest(http.MethodGet, "http://"+f.addr+"/console/", nil)
		require.NoError(t, err)
		r.Header.Set("Sec-Fetch-Site", "cross-site")
		resp, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, 200, resp.StatusCode)
		_, resp, err = websocket.DefaultDialer.Dial("ws://"+f.addr+"/v3/shardadmin/cancel", http.Header{"Origin": {evil}})
		require.Error(t, err)
		require.Equal(t, http.StatusForbidden, resp.StatusCode)
		conn, _, err := websocket.DefaultDialer.Dial("ws://"+f.addr+"/v3/watch", http.Header{"Origin": {evil}})
		require.NoError(t, err)
		require.NoError(t, conn.Close())
		http.DefaultClient.CloseIdleConnections()
	}
}

// The origin check also covers gRPC, because a script can craft a gRPC call over HTTP/2.
func TestCrossOriginGRPCIsRejected(t *testing.T) {
	cert, pool := certificate(t, "server")
	f := newFixture(t, func(c *Config) {
		c.Ports[0].Secure, c.CORS = true, []string{"*"}
		c.TLS = &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12}
	})
	client := &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: pool}, ForceAttemptHTTP2: true}}
	defer client.CloseIdleConnections()
	for path, want := range map[string]int{"/kvdpb.ShardAdmin/Rebalance": 403, "/etcdserverpb.KV/Range": 200} {
		r, err := http.NewRequest(http.MethodPost, "https://"+f.addr+path, strings.NewReader("\x00\x00\x00\x00\x00"))
		require.NoError(t, err)
		r.Header.Set("Content-Type", "application/grpc")
		r.Header.Set("Origin", "https://evil.example")
		resp, err := client.Do(r)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, 2, resp.ProtoMajor)
		require.Equal(t, want, resp.StatusCode, path)
	}
}
