package main

import (
	"context"
	"crypto/tls"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
)

func TestConnectionErrorsNameTheirCause(t *testing.T) {
	plain := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	secure, authority := clitest.ServeTLS(t, "127.0.0.1", tls.NoClientCert)
	named, namedAuthority := clitest.ServeTLS(t, "localhost", tls.NoClientCert)
	strict, strictAuthority := clitest.ServeTLS(t, "127.0.0.1", tls.RequireAndVerifyClientCert)
	key := func(certificate string) string { return filepath.Join(filepath.Dir(certificate), "key.pem") }

	for _, row := range []struct {
		args []string
		want string
	}{
		{[]string{"--endpoints", clitest.UnreachableEndpoint}, "cannot connect to 127.0.0.1:1: connection refused"},
		{[]string{"--endpoints", "127.0.0.1"}, "missing port in address"},
		{[]string{"--endpoints", "https://" + plain}, "does not use TLS"},
		{[]string{"--endpoints", plain, "--cacert", authority}, "does not use TLS"},
		{[]string{"--endpoints", secure}, "requires TLS: use an https://"},
		{[]string{"--endpoints", "http://" + secure, "--cacert", authority}, "requires TLS: use an https://"},
		{[]string{"--endpoints", "http://" + strict}, "requires TLS: use an https://"},
		{[]string{"--endpoints", "https://" + secure}, "unknown authority: set --cacert to the correct CA certificate"},
		{[]string{"--endpoints", "https://" + secure, "--cacert", namedAuthority},
			"unknown authority: set --cacert to the correct CA certificate"},
		{[]string{"--endpoints", "https://" + named, "--cacert", namedAuthority},
			"certificate is invalid: cannot validate certificate for 127.0.0.1"},
		{[]string{"--endpoints", "https://" + strict, "--cacert", strictAuthority}, "certificate required"},
		{[]string{"--endpoints", "https://" + strict, "--cacert", strictAuthority, "--cert", authority, "--key", key(authority)},
			"requires a valid client certificate"},
		{[]string{"--endpoints", clitest.UnreachableEndpoint + ",https://" + secure},
			"cannot connect to any endpoint:\n  127.0.0.1:1: connection refused: no member is listening at this address\n  https://"},
	} {
		begin := time.Now()
		_, errs, code := kvctl(append(row.args, "get", "x")...)
		require.Equal(t, cobrautl.ExitBadConnection, code, "%v: %s", row.args, errs)
		require.Contains(t, errs, row.want, row.args)
		require.Less(t, time.Since(begin), 3*time.Second, row.args)
	}

	lenient, lenientAuthority := clitest.ServeTLS(t, "127.0.0.1", tls.RequireAnyClientCert)
	_, errs, code := kvctl("--endpoints", "https://"+lenient, "--cacert", lenientAuthority, "--cert", authority, "--key", key(authority), "shard", "list")
	require.Zero(t, code, errs)
}

func TestEmptyEndpointsFlagIsRejected(t *testing.T) {
	_, errs, code := kvctl("--endpoints", "", "get", "x")
	require.Equal(t, cobrautl.ExitBadArgs, code)
	require.Contains(t, errs, "no endpoints specified")
}

// An endpoint that accepts connections but never responds fails after the timeout.
func TestUnresponsiveEndpointTimesOut(t *testing.T) {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = silent.Close() })
	for _, scheme := range []string{"http://", "https://"} {
		// The timeout covers the TCP connect. If it expires there, kvctl reports another cause.
		_, errs, code := kvctl("--endpoints", scheme+silent.Addr().String(), "--command-timeout=1s", "--dial-timeout=1s", "get", "x")
		require.Equal(t, cobrautl.ExitBadConnection, code, errs)
		require.Contains(t, errs, "the server accepts connections but does not respond")
	}
}

// TestEveryCommandExplainsConnectionFailure runs each etcdctl command against an unreachable
// endpoint.
func TestEveryCommandExplainsConnectionFailure(t *testing.T) {
	seen := 0
	var walk func(cmd *cobra.Command, path []string)
	walk = func(cmd *cobra.Command, path []string) {
		for _, child := range cmd.Commands() {
			walk(child, append(path[:len(path):len(path)], child.Name()))
		}
		if len(path) == 0 || !cmd.Runnable() || !cli.HasTarget(cmd) || cmd.CommandPath() == "kvctl auth apply" {
			return
		}
		switch path[0] {
		case "adopt", "cert", "context": // these work on local files
			return
		case "backup", "shard", "cluster", "migrate", "snapshot", "txn", "undo", "history", "limit", "tenant": // these validate arguments first
			return
		case "recover":
			path = append(path, "--lost", "m2", "--dry-run")
		}
		_, errs, code := kvctl(append(path, "--endpoints", clitest.UnreachableEndpoint)...)
		require.NotZero(t, code, path)
		require.Contains(t, errs, "connection refused", path)
		seen++
	}
	walk(newRoot(), nil)
	require.Greater(t, seen, 35)
}

// fakeKV answers reads with one key.
type fakeKV struct {
	etcdserverpb.UnimplementedKVServer
}

func (fakeKV) Range(_ context.Context, request *etcdserverpb.RangeRequest) (*etcdserverpb.RangeResponse, error) {
	return &etcdserverpb.RangeResponse{
		Header: &etcdserverpb.ResponseHeader{}, Kvs: []*mvccpb.KeyValue{{Key: request.Key, Value: []byte("here")}}, Count: 1,
	}, nil
}

func TestCommandSucceedsWithOneEndpointDown(t *testing.T) {
	address := clitest.ServeAlso(t, nil, func(s *grpc.Server) { etcdserverpb.RegisterKVServer(s, fakeKV{}) })
	for _, endpoints := range []string{clitest.UnreachableEndpoint + "," + address, address + "," + clitest.UnreachableEndpoint} {
		out, errs, code := kvctlProcess(t, "", "--endpoints", endpoints, "get", "x")
		require.Zero(t, code, errs)
		require.Equal(t, "x\nhere\n", out)
	}
}

// Global flags take precedence over environment variables, in every kind of command.
func TestFlagsOverrideEnvironment(t *testing.T) {
	address := clitest.ServeAlso(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()}, func(s *grpc.Server) { etcdserverpb.RegisterKVServer(s, fakeKV{}) })
	t.Setenv("ETCDCTL_ENDPOINTS", clitest.UnreachableEndpoint)
	t.Setenv("ETCDCTL_COMMAND_TIMEOUT", "1ns")
	t.Setenv("ETCDCTL_CACERT", "")
	t.Setenv("ETCDCTL_WRITE_OUT", "json")
	flags := []string{"--endpoints", address, "--command-timeout=5s", "-w", "simple"}
	out, errs, code := kvctlProcess(t, "", append(flags, "get", "x")...)
	require.Zero(t, code, errs)
	require.Equal(t, "x\nhere\n", out)
	require.Equal(t, clitest.UnreachableEndpoint, os.Getenv("ETCDCTL_ENDPOINTS"), "what lock and watch start sees the caller's variables")

	out, errs, code = kvctl(append(flags, "shard", "list")...)
	require.Zero(t, code, errs)
	require.Contains(t, out, "ID  START")

	_, errs, code = kvctl("--command-timeout=5s", "get", "x")
	require.Equal(t, cobrautl.ExitBadConnection, code)
	require.Contains(t, errs, clitest.UnreachableEndpoint, "without the flag the variable holds")
}

func TestMirrorReportsUnreachableDestination(t *testing.T) {
	address := clitest.Serve(t, &clitest.ShardAdmin{Shards: clitest.TwoShards()})
	_, errs, code := kvctl("--endpoints", address, "make-mirror", clitest.UnreachableEndpoint)
	require.Equal(t, cobrautl.ExitBadConnection, code)
	require.Equal(t,
		"Error: destination cluster: cannot connect to 127.0.0.1:1: connection refused: no member is listening at this address\n",
		errs)
	_, errs, code = kvctl("--endpoints", address, "make-mirror", address, "--dest-cacert", "/nonexistent")
	require.Equal(t, cobrautl.ExitBadArgs, code)
	require.Contains(t, errs, "/nonexistent")
}

func TestCertificateErrorSuggestsTheBypassedContext(t *testing.T) {
	address, authority := clitest.ServeTLS(t, "127.0.0.1", tls.NoClientCert)
	file, endpoint := "--contexts-file="+filepath.Join(t.TempDir(), "contexts.yaml"), "--endpoints=https://"+address
	_, errs, code := kvctl(file, "context", "set", "prod", endpoint, "--cacert", authority)
	require.Zero(t, code, errs)
	_, errs, _ = kvctl(file, endpoint, "--command-timeout=1m", "shard", "list")
	require.Contains(t, errs, "add --context prod")
	_, errs, code = kvctl(file, endpoint, "--command-timeout=1m", "shard", "list", "--context=prod")
	require.Zero(t, code, errs)
}
