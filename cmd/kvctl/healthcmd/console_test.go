package healthcmd

import (
	"bytes"
	"context"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/console"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestConsoleRequiresAccessCode(t *testing.T) {
	behind, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	member := grpc.NewServer()
	kvdpb.RegisterShardAdminServer(member, &clitest.ShardAdmin{Shards: []*kvdpb.ShardInfo{{Id: 7}}})
	go member.Serve(behind)
	defer member.Stop()
	conn, err := grpc.NewClient(behind.Addr().String(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer conn.Close()
	calls, err := gateway.New(conn, 1<<20)
	require.NoError(t, err)

	front, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, interrupt := context.WithCancel(t.Context())
	var out bytes.Buffer
	ended := make(chan error, 1)
	go func() { ended <- serveConsole(ctx, front, calls, "SESAME", &out) }()
	defer http.DefaultClient.CloseIdleConnections()

	ask := func(method, path, body string, headers ...string) (int, string) {
		t.Helper()
		r, err := http.NewRequestWithContext(t.Context(), method, "http://"+front.Addr().String()+path, strings.NewReader(body))
		require.NoError(t, err)
		for i := 0; i < len(headers); i += 2 {
			r.Header.Set(headers[i], headers[i+1])
			if headers[i] == "Host" {
				r.Host = headers[i+1]
			}
		}
		resp, err := http.DefaultClient.Do(r)
		require.NoError(t, err)
		defer resp.Body.Close()
		require.Empty(t, resp.Header.Get("Access-Control-Allow-Origin"))
		text, err := io.ReadAll(resp.Body)
		require.NoError(t, err)
		return resp.StatusCode, string(text)
	}
	code, page := ask(http.MethodGet, "/", "")
	require.Equal(t, 200, code)
	require.Contains(t, page, "<!doctype html>")
	code, answer := ask(http.MethodPost, "/v3/shardadmin/list", "{}", console.CodeHeader, "SESAME")
	require.Equal(t, 200, code, answer)
	require.Contains(t, answer, `"id":"7"`)
	for _, wrong := range []string{"", "sesame", "SESAME2"} {
		code, answer = ask(http.MethodPost, "/v3/shardadmin/list", "{}", console.CodeHeader, wrong)
		require.Equal(t, http.StatusUnauthorized, code)
		require.NotContains(t, answer, "7\"")
	}
	code, _ = ask(http.MethodPost, "/v3/shardadmin/list", "{}", console.CodeHeader, "SESAME", "Host", "evil.example")
	require.Equal(t, http.StatusMisdirectedRequest, code)

	interrupt()
	require.NoError(t, <-ended)
	require.Contains(t, out.String(), "http://"+front.Addr().String()+"/console/")
	require.Contains(t, out.String(), "SESAME")
}
