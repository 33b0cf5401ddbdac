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

// offline are etcdctl's commands that talk to nobody.
var offline = map[string]bool{"completion": true, "help": true, "options": true, "version": true}

// guard has a command of etcdctl, and those below it, look whether anybody answers before they
// run: by themselves they try until their time is over, and then say no more than that.
func guard(cmd *cobra.Command, global *command.GlobalFlags) {
	for _, child := range cmd.Commands() {
		guard(child, global)
	}
	if cmd.Run == nil {
		return
	}
	run := cmd.Run
	cmd.Run = nil
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := prepare(cmd, global); err != nil {
			return err
		}
		if err := leaveTo(cmd, global); err != nil {
			return err
		}
		run(cmd, args)
		return nil
	}
}

// clientDebug is the variable that says what etcd's client logs.
const clientDebug = "ETCD_CLIENT_DEBUG"

// leaveTo prepares for a command of etcdctl's, which ends the process where it fails. What members
// say to people is shown at once then, and etcd's client does not bury it under a line for each of
// a hundred tries: the command tells what went wrong, once.
func leaveTo(cmd *cobra.Command, global *command.GlobalFlags) error {
	heard.promptly(cmd.ErrOrStderr())
	if _, wanted := os.LookupEnv(clientDebug); wanted || global.Debug {
		return nil
	}
	return os.Setenv(clientDebug, "error")
}

// prepare reads the environment, and fails if nobody answers.
func prepare(cmd *cobra.Command, global *command.GlobalFlags) error {
	cmd.SilenceUsage = true // from here on it is not the command line that is wrong
	if err := readEnvironment(cmd, global, nil); err != nil {
		return err
	}
	config, err := clientConfig(global)
	if err != nil {
		return err
	}
	settleFlags(cmd) // etcdctl reads the environment again
	if relayed(global) {
		return nil // the tenant has answered
	}
	return reach(cmd.Context(), *config, patience(global))
}

// patience is how long endpoints may take to answer at all.
func patience(global *command.GlobalFlags) time.Duration {
	return max(global.DialTimeout, global.CommandTimeOut)
}

// reach returns as soon as one endpoint of a client answers, or says of each why it does not. It
// sends no request, and uses no gRPC: etcdctl's commands then set up gRPC's log, which must happen
// before its first use.
func reach(ctx context.Context, config clientv3.Config, limit time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel() // whoever still tries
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

// reachEach tries each endpoint of a client, and says of those that do not answer why.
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
