package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/internal/cli"
	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/cli/reach"
)

// hashTimeout is the default timeout of "endpoint hashkv", which reads every live value.
const hashTimeout = time.Hour

// newEndpointCommand wraps etcdctl's endpoint command. The wrapper reports why an endpoint is
// unreachable, instead of waiting for it until the timeout.
func newEndpointCommand(global *command.GlobalFlags) *cobra.Command {
	endpoint := command.NewEndpointCommand()
	for _, cmd := range endpoint.Commands() {
		switch cmd.Name() {
		case "health":
			cmd.Run = nil
			cmd.RunE = func(cmd *cobra.Command, _ []string) error { return endpointHealth(cmd, global) }
		case "hashkv":
			askEach(cmd, global, "Failed to get the hash of endpoint %s (%v)\n")
		case "status":
			askEach(cmd, global, "Failed to get the status of endpoint %s (%v)\n")
		}
	}
	return endpoint
}

// askEach wraps an etcdctl command that queries each endpoint in turn. The wrapper skips
// unreachable endpoints, and reports each of them in the style of etcdctl's other failures. The
// parameter complaint is the format string for that report.
func askEach(cmd *cobra.Command, global *command.GlobalFlags, complaint string) {
	run := cmd.Run
	cmd.Run = nil
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		config, err := eachEndpoint(cmd, global)
		if err != nil {
			return err
		}
		global.Endpoints = nil
		for i, cause := range reach.Each(cmd.Context(), *config, reach.Timeout(global)) {
			if cause == nil {
				global.Endpoints = append(global.Endpoints, config.Endpoints[i])
				continue
			}
			fmt.Fprintf(cmd.ErrOrStderr(), complaint, output.Key([]byte(config.Endpoints[i])), cause)
		}
		if cmd.Name() == "hashkv" {
			cli.SetDefaultTimeout(cmd, global, hashTimeout)
			// Prompt for the password here, where the progress is paused.
			if err := cli.AddCredentials(config, global); err != nil {
				return err
			}
		}
		if err := cli.PrepareForEtcdctl(cmd, global); err != nil {
			return err
		}
		run(cmd, args)
		if len(global.Endpoints) < len(config.Endpoints) {
			cmd.SilenceErrors = true // the errors were printed above
			return exitcode.Wrap(cobrautl.ExitError, errors.New("some endpoints did not respond"))
		}
		return nil
	}
}

// eachEndpoint returns a client configuration with the endpoints that the command should query one
// by one. With --cluster, these are the endpoints of all members.
func eachEndpoint(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Config, error) {
	cmd.SilenceUsage = true
	config, err := cli.ClientConfig(cmd, global)
	if err != nil {
		return nil, err
	}
	cluster := cmd.Flags().Lookup("cluster")
	if cluster.Value.String() != "true" {
		return config, nil
	}
	client, err := cli.ConnectQuietly(cmd, global)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
	defer cancel()
	list, err := client.MemberList(ctx)
	if err != nil {
		return nil, fmt.Errorf("failed to fetch endpoints from etcd cluster member list: %w", err)
	}
	config.Endpoints = nil
	for _, m := range list.Members {
		config.Endpoints = append(config.Endpoints, m.ClientURLs...)
	}
	if cli.Relayed(global) { // a tenant's own URLs do not accept the host cluster's credentials
		if config.Endpoints, err = cli.RelayToEach(global, list.Members); err != nil {
			return nil, err
		}
	}
	// Turn --cluster off, because the endpoints now list all members.
	return config, cli.Unpinned(cluster.Value).Set("false")
}
