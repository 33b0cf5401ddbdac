package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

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
		for i, cause := range reachEach(cmd.Context(), *config, reachTimeout(global)) {
			if cause == nil {
				global.Endpoints = append(global.Endpoints, config.Endpoints[i])
				continue
			}
			fmt.Fprintf(cmd.ErrOrStderr(), complaint, showKey([]byte(config.Endpoints[i])), cause)
		}
		pinFlags(cmd) // needed because etcdctl reads the environment variables again
		if err := prepareForEtcdctl(cmd, global); err != nil {
			return err
		}
		run(cmd, args)
		if len(global.Endpoints) < len(config.Endpoints) {
			cmd.SilenceErrors = true // the errors were printed above
			return &codedError{cobrautl.ExitError, errors.New("some endpoints did not respond")}
		}
		return nil
	}
}

// eachEndpoint returns a client configuration with the endpoints that the command should query one
// by one. With --cluster, these are the endpoints of all members.
func eachEndpoint(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Config, error) {
	cmd.SilenceUsage = true
	config, err := clientConfig(cmd, global)
	if err != nil {
		return nil, err
	}
	cluster := cmd.Flags().Lookup("cluster")
	if cluster.Value.String() != "true" {
		return config, nil
	}
	client, err := open(cmd, global)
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
	if relayed(global) && !directlyReachable(ctx, client, list.Members) {
		if config.Endpoints, err = relayToEach(global, list.Members); err != nil {
			return nil, err
		}
	}
	// Turn --cluster off, because the endpoints now list all members.
	return config, unpinned(cluster.Value).Set("false")
}

// unpinned returns a flag's original value, so that the flag can be set again. It removes the
// pinnedValue wrappers with which pinFlags makes a flag ignore Set.
func unpinned(value pflag.Value) pflag.Value {
	for {
		kept, ok := value.(pinnedValue)
		if !ok {
			return value
		}
		value = kept.Value
	}
}
