package api

import (
	"context"
	"errors"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestHealthFailsIfAnyShardHasNoOwner(t *testing.T) {
	f := newFixture(t, func(c *Config) {
		c.Health = fakeMember{shardsErr: errors.New("shard 7 has no owner")}
	})
	defer http.DefaultClient.CloseIdleConnections()
	code, body := f.request(http.MethodGet, "/health", "")
	require.Equal(t, 503, code)
	require.Contains(t, body, "shard 7 has no owner")
	for _, path := range []string{"/health?serializable=true", "/readyz"} {
		code, _ = f.request(http.MethodGet, path, "")
		require.Equal(t, 200, code, "%s: no other member would serve the shard either", path)
	}
}

type idleStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s idleStream) Context() context.Context { return s.ctx }

func TestUnreachableShardOwnerEndsWatchesAndFailsHealthChecks(t *testing.T) {
	f := newFixture(t, nil)
	defer http.DefaultClient.CloseIdleConnections()
	watch := func(whileOpen func()) error {
		info := &grpc.StreamServerInfo{FullMethod: pb.Watch_Watch_FullMethodName}
		return f.server.gate.interceptStream(nil, idleStream{ctx: t.Context()}, info, func(_ any, s grpc.ServerStream) error {
			whileOpen()
			return context.Cause(s.Context())
		})
	}
	pages := func(want int) {
		for _, path := range []string{"/health", "/readyz"} {
			code, _ := f.request(http.MethodGet, path, "")
			require.Equal(t, want, code, path)
		}
	}
	err := watch(func() { f.server.SetCutOff(errors.New("cannot reach m2")) })
	require.Equal(t, codes.Unavailable, status.Code(err))
	require.ErrorContains(t, watch(func() { t.Error("a new watch was admitted") }), "cannot reach m2")
	pages(503)

	f.server.SetCutOff(nil)
	require.NoError(t, watch(func() {}))
	pages(200)
}
