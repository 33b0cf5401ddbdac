package main

import (
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

func TestDefragReportsServerErrorsWithExitCodeAndExplanation(t *testing.T) {
	busy, err := status.Convert(rpctypes.ErrGRPCRequestTooManyRequests).WithDetails(&errdetails.LocalizedMessage{Message: "try later"})
	require.NoError(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		if method, _ := grpc.MethodFromServerStream(stream); method == etcdserverpb.Auth_Authenticate_FullMethodName {
			return rpctypes.ErrGRPCAuthFailed
		}
		return busy.Err()
	}))
	go func() { _ = server.Serve(listener) }() // Serve returns when Stop is called
	defer server.Stop()
	defrag := func(args ...string) error {
		root := newRoot()
		root.SetErr(io.Discard)
		root.SetArgs(append([]string{"defrag", "--endpoints", listener.Addr().String()}, args...))
		return root.Execute()
	}

	err = defrag("--user", "root:wrong")
	require.ErrorIs(t, err, rpctypes.ErrAuthFailed)
	require.Equal(t, cobrautl.ExitBadConnection, cli.ExitCodeOf(err))

	_, errs, code := kvctlProcess(t, "", "defrag", "--endpoints", listener.Addr().String())
	require.Equal(t, cobrautl.ExitError, code)
	require.Contains(t, errs, "Note: try later")
}
