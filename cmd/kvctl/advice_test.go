package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/cli/clitest"
)

func TestFailedCommandPrintsServerExplanation(t *testing.T) {
	refusal, err := status.Convert(rpctypes.ErrGRPCNoLeader).WithDetails(&errdetails.LocalizedMessage{Locale: "en", Message: "what to do"})
	require.NoError(t, err)
	address := clitest.Serve(t, &clitest.StatusServer{Err: refusal.Err()})
	_, errs, code := kvctlProcess(t, "", "--endpoints", address, "status")
	require.Equal(t, 2, code)
	require.Contains(t, errs, "etcdserver: no leader")
	require.Equal(t, 1, strings.Count(errs, "Note: what to do\n"), errs)
}
