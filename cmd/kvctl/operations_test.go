package main

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/clitest"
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
	switch req.Id {
	case 1:
		return nil, rpctypes.ErrGRPCTimeout
	case 3:
		return nil, rpctypes.ErrGRPCTimeoutDueToLeaderFail
	}
	return nil, rpctypes.ErrGRPCPermissionDenied
}

func TestOnlyATimeoutSaysThatWorkContinues(t *testing.T) {
	ownContexts(t)
	endpoint := "--endpoints=" + clitest.ServeAlso(t, &slowMerge{}, func(*grpc.Server) {})
	out, errs, code := kvctl(endpoint, "--dial-timeout=1m", "shard", "merge", "1")
	require.Equal(t, cobrautl.ExitBadConnection, code)
	require.Empty(t, out)
	require.Equal(t, "Error: etcdserver: request timed out\nIf the cluster has started the merge, it continues. Check with: kvctl shard list\n", errs)
	_, errs, _ = kvctl(endpoint, "--dial-timeout=1m", "shard", "merge", "2")
	require.Equal(t, "Error: etcdserver: permission denied\n", errs)
	_, errs, _ = kvctl(endpoint, "--dial-timeout=1m", "shard", "merge", "3")
	require.Contains(t, errs, "If the cluster has started the merge, it continues.")
}

func TestSuggestionsWarnAboutAnotherCurrentContext(t *testing.T) {
	ownContexts(t)
	endpoint := "--endpoints=" + clitest.ServeAlso(t, &slowMerge{}, func(*grpc.Server) {})
	mustRun(t, "context set prod "+endpoint)
	mustRun(t, "context set test "+endpoint)
	mustRun(t, "context use prod")
	for line, notes := range map[string]int{
		"shard merge 1 --context test": 1, "shard merge 1 --context prod": 0, "shard merge 2 --context test": 0,
		"history --prefix a --context test": 1, "history a --context test": 0,
	} {
		_, errs, _ := kvctl(strings.Fields(line + " --dial-timeout=1m --command-timeout=1m")...)
		require.Equal(t, notes, strings.Count(errs, "the current context is prod"), "%s: %s", line, errs)
	}
}
