package main

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/clitest"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestOperationsNameExistingCommands(t *testing.T) {
	for name, o := range operations {
		cmd, _, err := newRoot().Find(strings.Fields(name))
		require.NoError(t, err)
		require.Equal(t, name, cli.CommandName(cmd))
		if o.Check != "" {
			cmd, flags, err := newRoot().Find(strings.Fields(o.Check))
			require.NoError(t, err)
			require.NoError(t, cmd.ParseFlags(flags))
			require.Empty(t, cmd.Flags().Args(), o.Check)
		}
	}
}

type slowMerge struct{ clitest.StatusServer }

func (*slowMerge) Merge(_ context.Context, req *kvdpb.ShardMergeRequest) (*kvdpb.ShardMergeResponse, error) {
	if req.Id == 1 {
		return nil, rpctypes.ErrGRPCTimeout
	}
	return nil, rpctypes.ErrGRPCPermissionDenied
}

func TestOnlyATimeoutSaysThatWorkContinues(t *testing.T) {
	endpoint := "--endpoints=" + clitest.ServeAlso(t, &slowMerge{}, func(*grpc.Server) {})
	out, errs, code := kvctl(endpoint, "--dial-timeout=1m", "shard", "merge", "1")
	require.Equal(t, cobrautl.ExitBadConnection, code)
	require.Empty(t, out)
	require.Equal(t, "Error: etcdserver: request timed out\nIf the cluster has started the merge, it continues. Check with: kvctl shard list\n", errs)
	_, errs, _ = kvctl(endpoint, "--dial-timeout=1m", "shard", "merge", "2")
	require.Equal(t, "Error: etcdserver: permission denied\n", errs)
}
