package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

// guard makes an etcdctl command and its subcommands first check that an endpoint is reachable.
// Without the check, they would retry until their timeout, and then report only the timeout instead
// of the cause.
func guard(cmd *cobra.Command, global *command.GlobalFlags) {
	for _, child := range cmd.Commands() {
		guard(child, global)
	}
	if cmd.Run == nil || scopeOf(cmd) == noScope {
		return
	}
	run := cmd.Run
	cmd.Run = nil
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := prepare(cmd, global); err != nil {
			return err
		}
		if err := prepareForEtcdctl(cmd, global); err != nil {
			return err
		}
		run(cmd, args)
		return nil
	}
}

// clientDebug is the environment variable that sets the log level of etcd's client.
const clientDebug = "ETCD_CLIENT_DEBUG"

// prepareForEtcdctl must be called before running an etcdctl command, which exits the process on
// failure. It makes the explanations that members attach to errors print as soon as they arrive. It
// also silences the line that etcd's client logs for each retry.
func prepareForEtcdctl(cmd *cobra.Command, global *command.GlobalFlags) error {
	serverAdvice.printImmediately(cmd.ErrOrStderr())
	if _, wanted := os.LookupEnv(clientDebug); wanted || global.Debug {
		return nil
	}
	return os.Setenv(clientDebug, "error")
}

// prepare points an etcdctl command at the target, and fails if no endpoint is reachable.
func prepare(cmd *cobra.Command, global *command.GlobalFlags) error {
	cmd.SilenceUsage = true // later errors are not usage errors
	config, err := clientConfig(cmd, global)
	if err != nil {
		return err
	}
	pinFlags(cmd) // needed because etcdctl reads the environment variables again
	if relayed(global) {
		if commandName(cmd) == "check datascale" {
			return &codedError{cobrautl.ExitError, fmt.Errorf(
				"check datascale cannot run in tenant %s, because it measures the memory of a whole member: select no tenant", clusterOf(cmd))}
		}
		return nil // --tenant has already checked that the tenant is reachable
	}
	return reach(cmd.Context(), *config, reachTimeout(global))
}

// reachTimeout is how long an endpoint may take to accept a connection.
func reachTimeout(global *command.GlobalFlags) time.Duration {
	return max(global.DialTimeout, global.CommandTimeOut)
}

// reach returns nil as soon as one endpoint is reachable. Otherwise it returns an error with the
// cause for each endpoint. It sends no request and does not use the gRPC library, because etcdctl's
// commands must set gRPC's logger before gRPC is first used.
func reach(ctx context.Context, config clientv3.Config, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel() // stops the remaining attempts
	type outcome struct {
		endpoint int
		err      error
	}
	outcomes := make(chan outcome, len(config.Endpoints))
	for i, endpoint := range config.Endpoints {
		go func() { outcomes <- outcome{i, tryEndpoint(ctx, endpoint, config.TLS)} }()
	}
	causes := make([]string, len(config.Endpoints))
	for range causes {
		one := <-outcomes
		if one.err == nil {
			return nil
		}
		causes[one.endpoint] = fmt.Sprintf("%s: %s", showKey([]byte(config.Endpoints[one.endpoint])), one.err)
	}
	text := "cannot connect to any endpoint:\n  " + strings.Join(causes, "\n  ")
	if len(causes) == 1 {
		text = "cannot connect to " + causes[0]
	}
	return &codedError{cobrautl.ExitBadConnection, errors.New(text)}
}

// reachEach checks concurrently whether each endpoint is reachable. It returns one error per
// endpoint, which is nil for a reachable one.
func reachEach(ctx context.Context, config clientv3.Config, limit time.Duration) []error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	causes := make([]error, len(config.Endpoints))
	var wait sync.WaitGroup
	for i, endpoint := range config.Endpoints {
		wait.Go(func() { causes[i] = tryEndpoint(ctx, endpoint, config.TLS) })
	}
	wait.Wait()
	return causes
}
