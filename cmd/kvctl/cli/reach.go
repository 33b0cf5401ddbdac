package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

// The reachability check finds out whether endpoints accept connections, and explains why they do
// not. It must not use gRPC, because etcdctl's commands set gRPC's logger after the check.

// ReachTimeout is how long an endpoint may take to accept a connection.
func ReachTimeout(global *command.GlobalFlags) time.Duration {
	return max(global.DialTimeout, global.CommandTimeOut)
}

// ReachAny returns nil as soon as one endpoint is reachable. Otherwise it returns an error with the
// cause for each endpoint. It sends no request and does not use the gRPC library, because etcdctl's
// commands must set gRPC's logger before gRPC is first used.
func ReachAny(ctx context.Context, config clientv3.Config, limit time.Duration) error {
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
		causes[one.endpoint] = fmt.Sprintf("%s: %s", output.FormatKey([]byte(config.Endpoints[one.endpoint])), one.err)
	}
	text := "cannot connect to any endpoint:\n  " + strings.Join(causes, "\n  ")
	if len(causes) == 1 {
		text = "cannot connect to " + causes[0]
	}
	return WithExitCode(cobrautl.ExitBadConnection, errors.New(text))
}

// ReachEach checks concurrently whether each endpoint is reachable. It returns one error per
// endpoint, which is nil for a reachable one.
func ReachEach(ctx context.Context, config clientv3.Config, limit time.Duration) []error {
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
