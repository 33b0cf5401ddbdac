package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// TempDir returns a writable directory for temporary files. It tries several, because containers
// often have no /tmp.
func TempDir() string {
	for _, dir := range []string{os.TempDir(), "/var/tmp", ".", "/dev/shm"} {
		if probe, err := os.MkdirTemp(dir, "kvctl-"); err == nil && os.Remove(probe) == nil {
			return dir
		}
	}
	return os.TempDir()
}

// UntilInterrupted returns a context that Ctrl-C cancels, so that a command can clean up.
func UntilInterrupted(cmd *cobra.Command) (context.Context, context.CancelFunc) {
	if cleansUp, ok := cmd.Context().Value(cleansUpKey{}).(*atomic.Bool); ok {
		defer cleansUp.Store(true)
	}
	return signal.NotifyContext(cmd.Context(), os.Interrupt, syscall.SIGTERM)
}

// WithClient connects to the cluster and calls work with a context that expires after
// --command-timeout.
func WithClient(cmd *cobra.Command, global *command.GlobalFlags, work func(context.Context, *clientv3.Client, kvdpb.ShardAdminClient) error) error {
	cmd.SilenceUsage = true // later errors are not usage errors
	client, err := Connect(cmd, global)
	if err != nil {
		return err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(cmd.Context(), global.CommandTimeOut)
	defer cancel()
	return ExplainError(work(ctx, client, kvdpb.NewShardAdminClient(client.ActiveConnection())))
}

// SetDefaultTimeout sets the default timeout of a long-running command. An explicit
// --command-timeout takes precedence.
func SetDefaultTimeout(cmd *cobra.Command, global *command.GlobalFlags, timeout time.Duration) {
	if !cmd.Flags().Changed("command-timeout") {
		global.CommandTimeOut = timeout
	}
}

// WithAdmin is like WithFormat, but passes a ShardAdmin client.
func WithAdmin(cmd *cobra.Command, global *command.GlobalFlags, work func(ctx context.Context, admin kvdpb.ShardAdminClient, asJSON bool) error) error {
	return WithFormat(cmd, global, func(ctx context.Context, client *clientv3.Client, asJSON bool) error {
		return work(ctx, kvdpb.NewShardAdminClient(client.ActiveConnection()), asJSON)
	})
}

// WithFormat connects, validates the output format, and runs a command that prints text or JSON.
func WithFormat(cmd *cobra.Command, global *command.GlobalFlags, work func(ctx context.Context, client *clientv3.Client, asJSON bool) error) error {
	return WithClient(cmd, global, func(ctx context.Context, client *clientv3.Client, _ kvdpb.ShardAdminClient) error {
		// Check the format only now, because it may be set by an environment variable.
		switch global.OutputFormat {
		case "simple", "table", "json":
			return work(ctx, client, global.OutputFormat == "json")
		}
		return exitcode.Wrap(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
	})
}
