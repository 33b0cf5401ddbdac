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

	"github.com/kvd-io/kvd/internal/erasuretrailer"
)

// newDefragCommand reimplements etcdctl's defrag with the same output. It also warns if a member
// could not erase discarded history.
func newDefragCommand(global *command.GlobalFlags) *cobra.Command {
	defrag := command.NewDefragCommand()
	defrag.Run = nil
	defrag.RunE = func(cmd *cobra.Command, _ []string) error {
		config, err := eachEndpoint(cmd, global)
		if err != nil {
			return err
		}
		causes := reachEach(cmd.Context(), *config, reachTimeout(global))
		if err := identify(config, global); err != nil {
			return err
		}
		for i, endpoint := range config.Endpoints {
			if causes[i] != nil {
				fmt.Fprintf(cmd.ErrOrStderr(), "Failed to defragment etcd member[%s]. (%v)\n", showKey([]byte(endpoint)), causes[i])
				continue
			}
			one := *config
			one.Endpoints = []string{endpoint}
			causes[i] = defragment(cmd, one, global.CommandTimeOut)
		}
		if errors.Join(causes...) != nil {
			cmd.SilenceErrors = true // the errors were printed above
			return &codedError{cobrautl.ExitError, errors.New("some endpoints were not defragmented")}
		}
		return nil
	}
	return defrag
}

// defragment defragments the only endpoint of config, and prints the outcome.
func defragment(cmd *cobra.Command, config clientv3.Config, timeout time.Duration) error {
	endpoint, began := config.Endpoints[0], time.Now()
	var trailer metadata.MD
	client, err := clientv3.New(config)
	if err == nil {
		defer client.Close()
		ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
		defer cancel()
		_, err = etcdserverpb.NewMaintenanceClient(client.ActiveConnection()).Defragment(
			ctx, &etcdserverpb.DefragmentRequest{}, grpc.WaitForReady(true), grpc.Trailer(&trailer))
		err = clientv3.ContextError(ctx, err)
	}
	if err != nil {
		fmt.Fprintf(cmd.ErrOrStderr(), "Failed to defragment etcd member[%s]. took %s. (%v)\n", endpoint, time.Since(began), err)
		return err
	}
	fmt.Fprintf(cmd.OutOrStdout(), "Finished defragmenting etcd member[%s]. took %s\n", endpoint, time.Since(began))
	if obstacle := erasuretrailer.Get(trailer); obstacle != "" {
		fmt.Fprintf(cmd.ErrOrStderr(), "Warning: member[%s] has not erased all discarded history yet: %s. "+
			"To erase a secret, fix the cause and run defrag again.\n", endpoint, obstacle)
	}
	return nil
}
