package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/olekukonko/tablewriter"
	"github.com/olekukonko/tablewriter/tw"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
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
			queryEach(cmd, global, "Failed to get the hash of endpoint %s (%v)\n")
		case "status":
			queryEach(cmd, global, "Failed to get the status of endpoint %s (%v)\n")
		}
	}
	return endpoint
}

// queryEach wraps an etcdctl command that queries each endpoint in turn. The wrapper skips
// unreachable endpoints, and reports each of them in the style of etcdctl's other failures. The
// parameter complaint is the format string for that report.
func queryEach(cmd *cobra.Command, global *command.GlobalFlags, complaint string) {
	run := cmd.Run
	cmd.Run = nil
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		config, err := eachEndpoint(cmd, global)
		if err != nil {
			return err
		}
		global.Endpoints = nil
		for i, cause := range cli.ReachEach(cmd.Context(), *config, cli.ReachTimeout(global)) {
			if cause == nil {
				global.Endpoints = append(global.Endpoints, config.Endpoints[i])
				continue
			}
			fmt.Fprintf(cmd.ErrOrStderr(), complaint, output.FormatKey([]byte(config.Endpoints[i])), cause)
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
			return cli.WithExitCode(cobrautl.ExitError, errors.New("some endpoints did not respond"))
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

// health is the health check result of one endpoint, in etcdctl's JSON format.
type health struct {
	Endpoint string `json:"endpoint"`
	Healthy  bool   `json:"health"`
	Took     string `json:"took"`
	Error    string `json:"error,omitempty"`
}

// endpointHealth reimplements `etcdctl endpoint health` and adds the cause of each failure. It
// reproduces etcdctl's output, because etcdctl's printer accepts only its own result type.
func endpointHealth(cmd *cobra.Command, global *command.GlobalFlags) error {
	config, err := eachEndpoint(cmd, global)
	if err != nil {
		return err
	}
	if err := cli.AddCredentials(config, global); err != nil {
		return err
	}
	all := make([]health, len(config.Endpoints))
	var wait sync.WaitGroup
	for i, endpoint := range config.Endpoints {
		wait.Go(func() {
			one := *config
			one.Endpoints = []string{endpoint}
			begin := time.Now()
			trouble := checkHealth(cmd.Context(), one, global)
			all[i] = health{Endpoint: endpoint, Healthy: trouble == "", Took: time.Since(begin).String(), Error: trouble}
		})
	}
	wait.Wait()
	if err := showHealth(cmd, global.OutputFormat, all); err != nil {
		return err
	}
	for _, one := range all {
		if !one.Healthy {
			return errors.New("unhealthy cluster")
		}
	}
	return nil
}

// checkHealth reads a key at one endpoint, which needs a quorum, and checks for alarms. It returns
// the problem with the same text as etcdctl, or "" if the endpoint is healthy.
func checkHealth(ctx context.Context, config clientv3.Config, global *command.GlobalFlags) string {
	anonymous := config
	anonymous.Username, anonymous.Password, anonymous.Token = "", "", ""
	if err := cli.ReachEach(ctx, anonymous, cli.ReachTimeout(global))[0]; err != nil {
		return err.Error()
	}
	client, err := clientv3.New(config)
	if err != nil {
		return err.Error()
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, global.CommandTimeOut)
	defer cancel()
	// A permission error also proves that there is a quorum.
	if _, err := client.Get(ctx, "health"); err != nil && !errors.Is(err, rpctypes.ErrPermissionDenied) {
		return err.Error()
	}
	response, err := client.AlarmList(ctx)
	if err != nil {
		return "Unable to fetch the alarm list"
	}
	if len(response.Alarms) == 0 {
		return ""
	}
	var alarms strings.Builder
	for _, alarm := range response.Alarms {
		alarms.WriteString(alarm.Alarm.String() + " ")
	}
	return "Active Alarm(s): " + alarms.String()
}

func showHealth(cmd *cobra.Command, format string, all []health) error {
	out := cmd.OutOrStdout()
	switch format {
	case "simple":
		for _, one := range all {
			if one.Error == "" {
				fmt.Fprintf(out, "%s is healthy: successfully committed proposal: took = %s\n", one.Endpoint, one.Took)
			} else {
				fmt.Fprintf(cmd.ErrOrStderr(), "%s is unhealthy: failed to commit proposal: %s\n", one.Endpoint, one.Error)
			}
		}
		return nil
	case "json":
		return json.NewEncoder(out).Encode(all)
	case "fields":
		for _, one := range all {
			fmt.Fprintf(out, "\"Endpoint\" : %q\n\"Health\" : %t\n\"Took\" : %s\n\"Error\" : %s\n\n", one.Endpoint, one.Healthy, one.Took, one.Error)
		}
		return nil
	case "table":
		table := tablewriter.NewTable(out, tablewriter.WithRowAlignment(tw.AlignRight))
		table.Header("endpoint", "health", "took", "error")
		for _, one := range all {
			if err := table.Append(one.Endpoint, strconv.FormatBool(one.Healthy), one.Took, one.Error); err != nil {
				return err
			}
		}
		return table.Render()
	default:
		return cli.WithExitCode(cobrautl.ExitBadFeature, errors.New(format+" not supported as output format"))
	}
}
