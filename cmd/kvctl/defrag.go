package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/activity"
	"github.com/kvd-io/kvd/internal/reqctx"
)

// newDefragCommand reimplements etcdctl's defrag with the same output. It also warns if a member
// could not erase compacted values from its Raft log.
func newDefragCommand(global *command.GlobalFlags) *cobra.Command {
	defrag := command.NewDefragCommand()
	defrag.Long = `Erases compacted values from the files of the members with the given endpoints. It discards the history before the last
compaction, so you can no longer undo to an earlier time. kvd frees disk space without it.`
	defrag.Run = nil
	defrag.RunE = func(cmd *cobra.Command, _ []string) error {
		config, err := eachEndpoint(cmd, global)
		if err != nil {
			return err
		}
		causes := cli.ReachEach(cmd.Context(), *config, cli.ReachTimeout(global))
		if err := cli.AddCredentials(config, global); err != nil {
			return err
		}
		for i, endpoint := range config.Endpoints {
			if causes[i] != nil {
				fmt.Fprintf(cmd.ErrOrStderr(), "Failed to defragment etcd member[%s]. (%v)\n", output.FormatKey([]byte(endpoint)), causes[i])
				continue
			}
			one := *config
			one.Endpoints = []string{endpoint}
			client, err := clientv3.New(one)
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadConnection, err)
			}
			causes[i] = defragment(cmd, client, endpoint, global.CommandTimeOut)
			_ = client.Close() // the defragmentation's result is already known
		}
		if err := errors.Join(causes...); err != nil {
			cmd.SilenceErrors = true // the errors were printed above; main still prints the members' advice
			return cli.WithExitCode(cobrautl.ExitError, err)
		}
		return nil
	}
	return defrag
}

// defragment defragments the client's only endpoint, and prints the outcome.
func defragment(cmd *cobra.Command, client *clientv3.Client, endpoint string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
	defer cancel()
	activity.From(ctx).Phase("Defragmenting " + endpoint)
	began := time.Now()
	var trailer metadata.MD
	_, err := etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Defragment(
		ctx, &etcdserverpb.DefragmentRequest{}, grpc.WaitForReady(true), grpc.Trailer(&trailer))
	if err = clientv3.ContextError(ctx, err); err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "Failed to defragment etcd member[%s]. took %s. (%v)\n", endpoint, time.Since(began), err)
		return err
	}
	fmt.Fprintf(cmd.OutOrStdout(), "Finished defragmenting etcd member[%s]. took %s\n", endpoint, time.Since(began))
	if obstacle := reqctx.ErasureTrailer(trailer); obstacle != "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "Warning: member[%s] has not erased all discarded history yet: %s. "+
			"To erase a secret, fix the cause and run defrag again.\n", endpoint, obstacle)
	}
	return nil
}
