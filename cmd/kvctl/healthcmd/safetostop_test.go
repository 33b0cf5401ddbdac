package healthcmd

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

type safetyServer struct {
	kvdpb.UnimplementedShardAdminServer
	response *kvdpb.SafeToStopResponse
	err      error
}

func (s *safetyServer) SafeToStop(context.Context, *kvdpb.SafeToStopRequest) (*kvdpb.SafeToStopResponse, error) {
	return s.response, s.err
}

func TestSafeToStopDoesNotWaitForAFinalResponse(t *testing.T) {
	for _, row := range []struct {
		server *safetyServer
		code   int
		want   string
	}{
		{&safetyServer{response: &kvdpb.SafeToStopResponse{Safe: true, Why: "m1 may stop"}}, 0, "yes: m1 may stop"},
		{&safetyServer{response: &kvdpb.SafeToStopResponse{Hopeless: true, Why: "too few members"}}, 1, "no: too few members"},
		{&safetyServer{err: status.Error(codes.Unimplemented, "kvd: not available in a tenant")}, 2, "not available in a tenant"},
	} {
		out, errs, code := kvctl("--endpoints", clitest.Serve(t, row.server), "safe-to-stop", "--wait", "m1")
		require.Equal(t, row.code, code, "%s%s", out, errs)
		require.Contains(t, out+errs, row.want)
	}
}
