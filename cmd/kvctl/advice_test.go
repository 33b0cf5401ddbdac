package main

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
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

const mayBeApplied = "Note: the request that timed out may have been applied, or may still be applied\n"

// failingKV answers reads with one key, and fails writes.
type failingKV struct {
	fakeKV
	err error
}

func (kv failingKV) Put(context.Context, *etcdserverpb.PutRequest) (*etcdserverpb.PutResponse, error) {
	return nil, kv.err
}

func (kv failingKV) Txn(context.Context, *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	return nil, kv.err
}

func TestTimedOutWriteSaysThatItMayBeApplied(t *testing.T) {
	timeout, err := status.Convert(rpctypes.ErrGRPCTimeout).WithDetails(&errdetails.LocalizedMessage{Locale: "en", Message: "what to do"})
	require.NoError(t, err)
	address := clitest.ServeAlso(t, nil, func(s *grpc.Server) { etcdserverpb.RegisterKVServer(s, failingKV{err: timeout.Err()}) })
	for _, args := range [][]string{{"put", "k", "v"}, {"txn"}, {"txn", "--interactive"}, {"make-mirror", address}} {
		t.Run(strings.TrimSuffix(strings.Join(args, " "), " "+address), func(t *testing.T) {
			_, errs, code := kvctlProcess(t, "\nput k v\n\n\n", append(args, "--endpoints", address)...)
			require.Equal(t, 1, code, errs)
			require.Equal(t, mayBeApplied+"Note: what to do\nError: etcdserver: request timed out\n", errs)
		})
	}
}
