package clients

import (
	"bufio"
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// The requests use the keys a ("YQ=="), b ("Yg=="), c ("Yw==") and z ("eg==").
const (
	keyA   = `{"key":"YQ=="}`
	watchA = `{"create_request":{"key":"YQ=="}}`
)

// putOfSize returns a request that puts a value of the given size at the key a.
func putOfSize(size int) string {
	return `{"key":"YQ==","value":"` + base64.StdEncoding.EncodeToString(make([]byte, size)) + `"}`
}

func TestHTTPMatchesEtcd(t *testing.T) {
	t.Parallel()
	for name, via := range map[string]route{"direct": {}, "TLS": {secure: true}, "nginx": {nginx: proxyPass}} {
		t.Run(name, func(t *testing.T) {
			compare(t, via, 1, func(s *session) {
				endpoints(s)
				keys(s)
				badRequests(s)
				requestHeaders(s)
				watches(s)
				leasesAndLocks(s)
				authentication(s)
			})
		})
	}
}

func endpoints(s *session) {
	s.do("health", 200, "GET /health", "")
	s.do("serializable health", 200, "GET /health?serializable=true", "")
	s.do("livez", 200, "GET /livez", "")
	s.do("readyz", 200, "GET /readyz", "")
	s.do("single check", 200, "GET /readyz/linearizable_read", "")
	s.do("POST to health", 405, "POST /health", "")
	s.do("POST to version", 405, "POST /version", "")
	s.differs(func() { // in the CORS headers
		s.do("unknown path", 404, "GET /nothing", "")
		s.do("v2 API", 404, "GET /v2/keys/a", "")
	})
	s.do("preflight", 200, "OPTIONS /v3/kv/range", "", "Origin: https://page.test", "Access-Control-Request-Method: POST")
	// kvd adds its own version and metrics, so only the headers are compared.
	require.NoError(s.t, s.send("version", 200, "GET /version", "").Body.Close())
	require.NoError(s.t, s.send("metrics", 200, "GET /metrics", "").Body.Close())
}

func keys(s *session) {
	s.post("missing key", 200, "kv/range", keyA)
	first := s.post("put", 200, "kv/put", `{"key":"YQ==","value":"MQ=="}`).Header.Revision
	s.post("previous value", 200, "kv/put", `{"key":"YQ==","value":"Mg==","prev_kv":true}`)
	s.post("camel case and an unknown field", 200, "kv/put", `{"key":"Yg==","value":"Mw==","prevKv":true,"unknown":1}`)
	s.post("range", 200, "kv/range", `{"key":"YQ==","range_end":"eg=="}`)
	s.post("sorted range", 200, "kv/range", `{"key":"YQ==","range_end":"eg==","limit":1,"sort_order":"DESCEND","sort_target":"KEY"}`)
	s.post("count", 200, "kv/range", `{"key":"AA==","range_end":"AA==","count_only":true}`)
	s.post("old revision", 200, "kv/range", `{"key":"YQ==","revision":`+first+`}`)
	s.do("old path", 200, "POST /v3beta/kv/range", keyA)
	const txn = `{"compare":[{"key":"YQ==","target":"VALUE","value":"Mg=="}],
		"success":[{"request_put":{"key":"YQ==","value":"NA=="}}],"failure":[{"request_range":{"key":"YQ=="}}]}`
	s.post("successful txn", 200, "kv/txn", txn)
	s.post("failed txn", 200, "kv/txn", txn)
	s.post("large put", 200, "kv/put", putOfSize(1<<20))
	s.post("large range", 200, "kv/range", keyA)
	last := s.post("delete", 200, "kv/deleterange", `{"key":"YQ==","range_end":"eg==","prev_kv":true}`).Header.Revision
	s.post("compaction", 200, "kv/compaction", `{"revision":"`+last+`"}`)
	s.post("compacted revision", 400, "kv/range", `{"key":"YQ==","revision":`+first+`}`)
	watch := s.open("compacted watch", "watch", `{"create_request":{"key":"YQ==","start_revision":`+first+`}}`).expect("created")
	s.differs(func() { watch.expect(`"compact_revision":"` + last + `"`) }) // in the header's revision
	s.post("alarms", 200, "maintenance/alarm", `{}`)
}

func badRequests(s *session) {
	s.post("empty body", 400, "kv/put", ``)
	s.post("truncated JSON", 400, "kv/put", `{"key":`)
	s.post("not JSON", 400, "kv/put", `key=a`)
	s.post("bad base64", 400, "kv/put", `{"key":"?"}`)
	s.post("wrong type", 400, "kv/range", `{"key":"YQ==","limit":"many"}`)
	s.post("future revision", 400, "kv/range", `{"key":"YQ==","revision":"1000000000"}`)
	s.post("unknown lease", 404, "kv/put", `{"key":"YQ==","lease":"404"}`)
	s.post("duplicate key", 400, "kv/txn", `{"success":[{"request_put":`+keyA+`},{"request_put":`+keyA+`}]}`)
	s.post("above --max-request-bytes", 400, "kv/put", putOfSize(1600<<10))
	s.post("above gRPC's limit", 429, "kv/put", putOfSize(2200<<10))
	s.post("unknown method", 404, "kv/nothing", keyA)
	s.do("GET", 501, "GET /v3/kv/range", "")
}

func requestHeaders(s *session) {
	for _, header := range []string{
		"Content-Type: application/json", "Content-Type: application/x-www-form-urlencoded", "Content-Type: text/plain",
		"Accept: text/html", "Accept-Encoding: gzip", "TE: trailers", "Origin: https://page.test", "X-Forwarded-For: 192.0.2.1",
		"Grpc-Timeout: 1M", "Grpc-Timeout: 0S", "Grpc-Metadata-hasleader: true", "Grpc-Metadata-client-api-version: 3.5",
		"Grpc-Metadata-other: 1",
	} {
		s.post(header, 200, "kv/range", keyA, header)
	}
	s.post("expired timeout", 504, "kv/range", keyA, "Grpc-Timeout: 1n")
	s.post("bad timeout", 400, "kv/range", keyA, "Grpc-Timeout: soon")
	s.post("bad binary metadata", 400, "kv/range", keyA, "Grpc-Metadata-other-bin: ?")
}

func watches(s *session) {
	const watch = `{"create_request":{"key":"YQ==","prev_kv":true,"watch_id":"7"}}`
	lines := s.open("watch", "watch", watch).expect("created")
	socket := s.dial("WebSocket watch", "watch", watch).expect("created")
	for _, change := range [][2]string{{"kv/put", putOfSize(1)}, {"kv/put", putOfSize(300 << 10)}, {"kv/deleterange", keyA}} {
		s.post("change", 200, change[0], change[1])
		lines.expect("events")
		socket.expect("events")
	}
	socket.write(watch).expect("duplicate watch ID")
	socket.write(`{"progress_request":{}}`).expect(`"-1"`)
	socket.write(`{"cancel_request":{"watch_id":"7"}}`).expect("canceled")
	s.open("empty range", "watch", `{"create_request":{"key":"Yg==","range_end":"YQ=="}}`).expect("canceled")
}

func leasesAndLocks(s *session) {
	const lease = `{"ID":"1"}`
	s.post("grant", 200, "lease/grant", `{"ID":"1","TTL":"600"}`)
	s.post("second grant", 400, "lease/grant", `{"ID":"1","TTL":"600"}`)
	s.post("leases", 200, "lease/leases", `{}`)
	s.open("keep-alive", "lease/keepalive", lease).expect("600").expectEnd()
	s.dial("WebSocket keep-alive", "lease/keepalive", lease).expect("600").write(`{"ID":"2"}`).expect(`"2"`)

	key := s.post("lock", 200, "lock/lock", `{"name":"Yw==","lease":"1"}`).Key
	s.post("unlock", 200, "lock/unlock", `{"key":"`+key+`"}`)
	leader := s.post("campaign", 200, "election/campaign", `{"name":"Yw==","lease":"1","value":"MQ=="}`).Leader
	s.post("leader", 200, "election/leader", `{"name":"Yw=="}`)
	observer := s.open("observe", "election/observe", `{"name":"Yw=="}`).expect("MQ==")
	s.post("proclaim", 200, "election/proclaim", fmt.Sprintf(`{"leader":%s,"value":"Mg=="}`, leader))
	observer.expect("Mg==")
	s.post("resign", 200, "election/resign", fmt.Sprintf(`{"leader":%s}`, leader))

	s.post("revoke", 200, "lease/revoke", lease)
	s.post("second revoke", 404, "kv/lease/revoke", lease)
	s.post("TTL of a revoked lease", 200, "lease/timetolive", lease)
}

// enableAuth creates root, and the user alice with access to the key a. Both have the password p.
func enableAuth(s *session) {
	s.post("add root", 200, "auth/user/add", `{"name":"root","password":"p"}`)
	s.post("add the root role", 200, "auth/role/add", `{"name":"root"}`)
	s.post("grant the root role", 200, "auth/user/grant", `{"user":"root","role":"root"}`)
	s.post("add a user", 200, "auth/user/add", `{"name":"alice","password":"p"}`)
	s.post("add a role", 200, "auth/role/add", `{"name":"app"}`)
	s.post("grant a key", 200, "auth/role/grant", `{"name":"app","perm":{"permType":"READWRITE","key":"YQ=="}}`)
	s.post("grant a role", 200, "auth/user/grant", `{"user":"alice","role":"app"}`)
	s.post("enable", 200, "auth/enable", `{}`)
}

func authentication(s *session) {
	const login = `{"name":"alice","password":"p"}`
	s.post("login without authentication", 400, "auth/authenticate", login)
	enableAuth(s)
	s.post("wrong password", 400, "auth/authenticate", `{"name":"alice","password":"wrong"}`)
	token := s.post("login", 200, "auth/authenticate", login).Token
	if s.tls == nil { // the error differs for a client with a certificate
		s.post("no token", 400, "kv/range", keyA)
		s.open("watch without a token", "watch", watchA).expect("user name is empty")
		s.dial("WebSocket without a token", "watch", watchA).expect("user name is empty")
	}
	for _, header := range []string{"Authorization: ", "Authorization: Bearer ", "Grpc-Metadata-Token: ", "Grpc-Metadata-Authorization: "} {
		s.post(header+"allowed key", 200, "kv/range", keyA, header+token)
		s.post(header+"forbidden key", 403, "kv/range", `{"key":"Yg=="}`, header+token)
		s.post(header+"invalid token", 401, "kv/range", keyA, header+"invalid")
		s.open(header+"watch", "watch", watchA, header+token).expect("created")
	}
	s.post("two tokens", 200, "kv/range", keyA, "Authorization: Basic cHJveHk6cA==", "Grpc-Metadata-Token: "+token)
	for _, header := range []string{"Sec-WebSocket-Protocol: Bearer, ", "Cookie: token="} {
		socket := s.dial(header+"WebSocket", "watch", watchA, header+token).expect("created")
		s.post("change", 200, "kv/put", keyA, "Authorization: "+token)
		socket.expect("events")
		socket.write(`{"create_request":{"key":"Yg=="}}`).expect("permission denied")
	}
	s.post("users, as a user", 403, "auth/user/list", `{}`, "Authorization: "+token)
	root := "Authorization: " + s.post("login of root", 200, "auth/authenticate", `{"name":"root","password":"p"}`).Token
	s.post("users", 200, "auth/user/list", `{}`, root)
	s.post("role", 200, "auth/role/get", `{"role":"app"}`, root)
	s.do("health with authentication", 200, "GET /health", "")
	s.post("disable", 200, "auth/disable", `{}`, root)
}

func TestRequestsThatRequireALeaderMatchEtcd(t *testing.T) {
	const requireLeader = "Grpc-Metadata-hasleader: true"
	compare(t, route{nginx: proxyPass}, 2, func(s *session) {
		watch := s.open("watch", "watch", watchA, requireLeader).expect("created")
		require.NoError(s.t, s.cluster.Members[1].Kill())
		watch.expect("no leader").expectEnd()
		s.post("range", 503, "kv/range", keyA, requireLeader)
		s.post("new watch", 503, "watch", watchA, requireLeader)
	})
}

// Some clients parse each HTTP chunk as JSON. etcd splits large messages, so it is not compared.
func TestEachChunkOfAWatchIsOneMessage(t *testing.T) {
	t.Parallel()
	c := testcluster.Start(t, cluster.Options{TenantPorts: 1})
	testcluster.AwaitNewestLevel(t, c)
	_, err := c.Kvctl(testcluster.Context(t), testcluster.Kvctl.Path(t), "tenant", "create", "team", "--port")
	require.NoError(t, err)
	for name, url := range map[string]string{"host cluster": c.Members[0].ClientURL, "tenant": c.Members[0].TenantURL(1)} {
		t.Run(name, func(t *testing.T) {
			put := func(size int) error {
				resp, err := http.Post(url+"/v3/kv/put", "application/json", strings.NewReader(putOfSize(size)))
				if err != nil {
					return err
				}
				defer resp.Body.Close()
				if resp.StatusCode != http.StatusOK {
					return fmt.Errorf("put: %s", resp.Status)
				}
				return nil
			}
			testcluster.Eventually(t, func(context.Context) error { return put(1) })

			conn, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
			require.NoError(t, err)
			defer conn.Close()
			require.NoError(t, conn.SetDeadline(time.Now().Add(testcluster.Timeout)))
			req, err := http.NewRequest(http.MethodPost, url+"/v3/watch", strings.NewReader(watchA))
			require.NoError(t, err)
			require.NoError(t, req.Write(conn))
			raw := bufio.NewReader(conn)
			_, err = http.ReadResponse(raw, req) // leaves the chunks in raw
			require.NoError(t, err)
			readChunk := func() {
				var size int
				_, err := fmt.Fscanf(raw, "%x\r\n", &size)
				require.NoError(t, err)
				chunk := make([]byte, size+len("\r\n"))
				_, err = io.ReadFull(raw, chunk)
				require.NoError(t, err)
				require.True(t, json.Valid(chunk), "a chunk of %d bytes", size)
				require.Equal(t, "}\n\r\n", string(chunk[size-2:]))
			}
			readChunk()
			for _, size := range []int{1, 1500, 5000, 1 << 20, 1} {
				require.NoError(t, put(size))
				readChunk()
			}
		})
	}
}
