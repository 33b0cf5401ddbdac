package clients

import (
	"bufio"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// route is how a client reaches the first member of a cluster.
type route struct {
	// secure selects TLS. The client then offers both HTTP/2 and HTTP/1.1.
	secure bool
	// nginx is the server block of the nginx in between, or empty.
	nginx string
}

// session is one run of a scenario against one cluster. It records what the client sees.
type session struct {
	t       *testing.T
	cluster *cluster.Cluster
	url     *url.URL
	tls     *tls.Config
	client  *http.Client
	// seen holds one line for each response or stream message.
	seen []string
	// revisions holds the revisions in the order of their first appearance.
	revisions []string
}

// compare runs a scenario against a new etcd and a new kvd, and requires the same records.
func compare(t *testing.T, via route, members int, scenario func(*session)) {
	etcd, _ := testcluster.EtcdRelease(t, "3.7")
	t.Parallel()
	run := func(name, binary string) (seen []string) {
		passed := t.Run(name, func(t *testing.T) {
			s := newSession(t, via, cluster.Options{Binary: binary, Members: members})
			scenario(s)
			seen = s.seen
		})
		if !passed {
			t.FailNow()
		}
		return seen
	}
	want, got := run("etcd", etcd), run("kvd", "")
	for i := range min(len(want), len(got)) {
		assert.Equal(t, want[i], got[i], "etcd is expected, kvd is actual")
	}
	require.Equal(t, len(want), len(got), "number of records")
}

func newSession(t *testing.T, via route, options cluster.Options) *session {
	s := &session{t: t}
	var err error
	if via.secure {
		options.ClientTLS, s.tls = certificates(t)
	}
	options.Args = []string{"--bcrypt-cost=4"}
	s.cluster = testcluster.Start(t, options)
	s.url, err = url.Parse(s.cluster.Members[0].ClientURL)
	require.NoError(t, err)
	if via.nginx != "" {
		s.url.Host = startNginx(t, via.nginx, s.url.Host)
	}
	s.client = &http.Client{Timeout: testcluster.Timeout, Transport: &http.Transport{TLSClientConfig: s.tls.Clone(), ForceAttemptHTTP2: true}}
	t.Cleanup(s.client.CloseIdleConnections)
	return s
}

// certificates returns a new CA, and a client configuration whose certificate has no common name.
// The JSON gateway rejects common names while authentication is enabled.
func certificates(t *testing.T) (*cluster.Certs, *tls.Config) {
	dir := t.TempDir()
	certs, err := cluster.NewCerts(dir)
	require.NoError(t, err)
	certFile, keyFile, err := certs.Issue(dir, "json", cluster.Subject{Usage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	require.NoError(t, err)
	certificate, err := tls.LoadX509KeyPair(certFile, keyFile)
	require.NoError(t, err)
	config, err := certs.AnonymousConfig()
	require.NoError(t, err)
	config.Certificates = []tls.Certificate{certificate}
	return certs, config
}

// differs runs steps whose results differ from etcd's as docs/compatibility.md describes. It keeps
// their checks, but discards their records.
func (s *session) differs(steps func()) {
	before := len(s.seen)
	steps()
	s.seen = s.seen[:before]
}

// varying lists the JSON fields whose values differ between any two clusters.
var varying = []string{"cluster_id", "member_id", "raft_term", "token", "peerURLs", "clientURLs"}

// spaces matches white space, which protobuf's error messages vary on purpose.
var spaces = regexp.MustCompile(`[\s\p{Zs}]+`)

// record notes a JSON value or other text, with placeholders for the parts that vary.
func (s *session) record(step string, text []byte) {
	var value any
	if json.Unmarshal(text, &value) == nil {
		var err error
		text, err = json.Marshal(s.normalize("", value))
		require.NoError(s.t, err)
	}
	s.seen = append(s.seen, step+": "+spaces.ReplaceAllString(string(text), " "))
}

func (s *session) normalize(field string, value any) any {
	if slices.Contains(varying, field) {
		return "*"
	}
	switch v := value.(type) {
	case map[string]any:
		for _, name := range slices.Sorted(maps.Keys(v)) {
			v[name] = s.normalize(name, v[name])
		}
	case []any:
		for i := range v {
			v[i] = s.normalize(field, v[i])
		}
	case string:
		if strings.HasSuffix(field, "revision") || field == "rev" {
			// kvd may skip revisions, so only their identity is compared.
			if !slices.Contains(s.revisions, v) {
				s.revisions = append(s.revisions, v)
			}
			return fmt.Sprintf("revision %d", slices.Index(s.revisions, v))
		}
		if len(v) > 1000 {
			return fmt.Sprintf("%d bytes with CRC %x", len(v), crc32.ChecksumIEEE([]byte(v)))
		}
	}
	return value
}

// headerOf builds a header from lines of the form "Name: value".
func headerOf(lines []string) http.Header {
	header := http.Header{}
	for _, line := range lines {
		name, value, _ := strings.Cut(line, ": ")
		header.Add(name, value)
	}
	return header
}

// relevantHeader matches the names of the response headers that are compared.
var relevantHeader = regexp.MustCompile(`^(Content-Type|Allow|Www-Authenticate|Trailer|Access-Control-.*|Grpc-.*)$`)

// send sends a request such as "POST /v3/kv/put", requires the given status, and records the
// response's protocol and headers. The caller closes the body.
func (s *session) send(step string, status int, request, body string, headers ...string) *http.Response {
	s.t.Helper()
	method, path, _ := strings.Cut(request, " ")
	req, err := http.NewRequestWithContext(s.t.Context(), method, s.url.String()+path, strings.NewReader(body))
	require.NoError(s.t, err)
	req.Header = headerOf(headers)
	resp, err := s.client.Do(req)
	require.NoError(s.t, err, step)
	assert.Equal(s.t, status, resp.StatusCode, step)
	maps.DeleteFunc(resp.Header, func(name string, _ []string) bool {
		// With TLS, etcd also passes on the HTTP headers of the gateway's own gRPC call.
		return !relevantHeader.MatchString(name) || (s.tls != nil && strings.HasPrefix(name, "Grpc-Metadata-"))
	})
	s.record(step, fmt.Append(nil, resp.Proto, resp.Header))
	return resp
}

// reply holds the fields of a response that later requests need.
type reply struct {
	Header struct{ Revision string }
	Token  string
	Key    string
	Leader json.RawMessage
}

// do is like send, but also reads and records the body.
func (s *session) do(step string, status int, request, body string, headers ...string) (r reply) {
	s.t.Helper()
	resp := s.send(step, status, request, body, headers...)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	require.NoError(s.t, err, step)
	s.record(step, text)
	_ = json.Unmarshal(text, &r) // not every body is JSON
	return r
}

// post calls a method of the JSON gateway.
func (s *session) post(step string, status int, method, body string, headers ...string) reply {
	s.t.Helper()
	return s.do(step, status, "POST /v3/"+method, body, headers...)
}

// stream is a stream of JSON messages.
type stream struct {
	s    *session
	step string
	read func() ([]byte, error)
	// socket is nil unless the stream is a WebSocket.
	socket *websocket.Conn
}

// open calls a streaming method of the JSON gateway.
func (s *session) open(step, method, body string, headers ...string) *stream {
	s.t.Helper()
	resp := s.send(step, http.StatusOK, "POST /v3/"+method, body, headers...)
	s.t.Cleanup(func() { _ = resp.Body.Close() })
	lines := bufio.NewReader(resp.Body)
	return &stream{s: s, step: step, read: func() ([]byte, error) { return lines.ReadBytes('\n') }}
}

// dial calls a streaming method over a WebSocket, and sends the first message.
func (s *session) dial(step, method, message string, headers ...string) *stream {
	s.t.Helper()
	dialer := websocket.Dialer{TLSClientConfig: s.tls}
	address := strings.Replace(s.url.String(), "http", "ws", 1) + "/v3/" + method
	socket, resp, err := dialer.DialContext(testcluster.Context(s.t), address, headerOf(headers))
	require.NoError(s.t, err, step)
	require.NoError(s.t, resp.Body.Close())
	s.t.Cleanup(func() { _ = socket.Close() })
	require.NoError(s.t, socket.SetReadDeadline(time.Now().Add(testcluster.Timeout)))
	s.record(step, []byte("subprotocol "+socket.Subprotocol()))
	opened := &stream{s: s, step: step, socket: socket, read: func() ([]byte, error) {
		_, message, err := socket.ReadMessage()
		return message, err
	}}
	return opened.write(message)
}

func (st *stream) write(message string) *stream {
	st.s.t.Helper()
	require.NoError(st.s.t, st.socket.WriteMessage(websocket.TextMessage, []byte(message)), st.step)
	return st
}

// expect records the next message, which must contain the given text.
func (st *stream) expect(text string) *stream {
	st.s.t.Helper()
	message, err := st.read()
	require.NoError(st.s.t, err, st.step)
	assert.Contains(st.s.t, string(message), text, st.step)
	st.s.record(st.step, message)
	return st
}

// expectEnd requires that an HTTP stream has no further message.
func (st *stream) expectEnd() {
	st.s.t.Helper()
	rest, err := st.read()
	require.ErrorIs(st.s.t, err, io.EOF, st.step)
	require.Empty(st.s.t, rest, st.step)
}
