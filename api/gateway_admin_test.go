package api

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/api/gateway"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestJSONGatewayServesShardAdminMethods(t *testing.T) {
	f := newFixture(t, withGateway)
	defer http.DefaultClient.CloseIdleConnections()
	code, body, _ := f.post("/v3/shardadmin/transfer", `{"id":"4","member_id":"6","unknown":1}`)
	require.Equal(t, 200, code, body)
	require.JSONEq(t, `{"owner_member_id":"6"}`, body)
	require.Equal(t, "transfer 4 to 6", f.operations.requested)
	code, body, _ = f.post("/v3/shardadmin/changesetting", `{"name":"replicas","value":"5"}`)
	require.Equal(t, 200, code, body)
	require.Contains(t, body, `"set":true`)
	code, body, _ = f.post("/v3/shardadmin/rebalance", ``)
	require.Equal(t, 200, code, body)

	f.operations.err = status.Error(codes.FailedPrecondition, "kvd: shard 4 is busy")
	code, body, _ = f.post("/v3/shardadmin/cancel", `{"id":"4"}`)
	require.Equal(t, http.StatusBadRequest, code)
	require.JSONEq(t, `{"code":9,"message":"kvd: shard 4 is busy"}`, body)
	code, _, _ = f.post("/v3/shardadmin/cancel", `{"id":"four"}`)
	require.Equal(t, http.StatusBadRequest, code)
	code, _, _ = f.post("/v3/shardadmin/nothing", `{}`)
	require.Equal(t, http.StatusNotFound, code)
	code, _ = f.request(http.MethodGet, "/v3/shardadmin/list", "")
	require.Equal(t, http.StatusNotImplemented, code, "as for etcd's calls")

	// Every unary method has a route.
	methods := kvdpb.ShardAdmin_ServiceDesc.Methods
	require.NotEmpty(t, methods)
	for _, m := range methods {
		code, body, _ := f.post("/v3/shardadmin/"+strings.ToLower(m.MethodName), `{`)
		require.Equal(t, http.StatusBadRequest, code, "%s: %s", m.MethodName, body)
	}
}

func TestJSONGatewayRejectsOversizedShardAdminRequests(t *testing.T) {
	f := newFixture(t, func(c *Config) { c.Gateway, c.MaxRequestBytes = true, 1 })
	defer http.DefaultClient.CloseIdleConnections()
	for _, body := range []func() (*http.Response, error){
		func() (*http.Response, error) {
			return http.Post("http://"+f.addr+"/v3/shardadmin/split", "application/json", &endless{})
		},
		func() (*http.Response, error) {
			return http.Post("http://"+f.addr+"/v3/shardadmin/split", "application/json",
				strings.NewReader(`{}`+strings.Repeat(" ", gateway.Factor*(1+overheadBytes))))
		},
	} {
		resp, err := body()
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, http.StatusTooManyRequests, resp.StatusCode)
	}
	require.Zero(t, f.router.calls)
}
