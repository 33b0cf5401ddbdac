package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/bgentry/speakeasy"
	"github.com/spf13/cobra"
	"go.etcd.io/etcd/client/pkg/v3/srv"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Connect creates an etcd client for the command's target. The client's gRPC connection also works
// for kvd's own services, such as ShardAdmin, with the same endpoint selection and credentials.
func Connect(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Client, error) {
	warnAboutUnknownVariables(cmd)
	return ConnectQuietly(cmd, global)
}

// ConnectQuietly is like Connect, but does not warn about unknown environment variables.
func ConnectQuietly(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Client, error) {
	if err := EnterTenant(cmd, global); err != nil {
		return nil, err
	}
	config, err := reachedConfig(cmd, global)
	if err != nil {
		return nil, err
	}
	client, err := clientv3.New(*config)
	if err != nil {
		return nil, WithExitCode(cobrautl.ExitBadConnection, err)
	}
	return client, nil
}

// reachedConfig checks that at least one endpoint is reachable, and returns the client
// configuration with the user's credentials.
func reachedConfig(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Config, error) {
	config, err := configFromFlags(global)
	if err != nil {
		return nil, err
	}
	if err := ReachAny(cmd.Context(), *config, ReachTimeout(global)); err != nil {
		return nil, err
	}
	return config, AddCredentials(config, global)
}

// AddCredentials adds the user's credentials to a client configuration.
func AddCredentials(config *clientv3.Config, global *command.GlobalFlags) error {
	auth, err := identity(global)
	if err != nil {
		return WithExitCode(cobrautl.ExitBadArgs, err)
	}
	if auth != nil {
		config.Username, config.Password, config.Token = auth.Username, auth.Password, auth.Token
		netutil.UseRelogin(config)
	}
	return nil
}

// ClientConfig returns the client configuration for the command's target, without credentials.
func ClientConfig(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Config, error) {
	if err := EnterTenant(cmd, global); err != nil {
		return nil, err
	}
	return configFromFlags(global)
}

// configFromFlags converts the global flags to a client configuration without credentials. Until
// EnterTenant has run, that configuration leads to the host cluster, so commands use ClientConfig.
func configFromFlags(global *command.GlobalFlags) (*clientv3.Config, error) {
	endpoints, err := endpoints(global)
	if err != nil {
		return nil, err
	}
	if len(endpoints) == 0 {
		return nil, WithExitCode(cobrautl.ExitBadArgs, errors.New("no endpoints specified: set --endpoints"))
	}
	secure := &clientv3.SecureConfig{
		Cert: global.TLS.CertFile, Key: global.TLS.KeyFile, Cacert: global.TLS.TrustedCAFile,
		InsecureTransport: global.Insecure, InsecureSkipVerify: global.InsecureSkipVerify,
	}
	if !global.InsecureDiscovery {
		secure.ServerName = global.TLS.ServerName
	}
	config, err := clientv3.NewClientConfig(&clientv3.ConfigSpec{
		Endpoints: endpoints, DialTimeout: global.DialTimeout,
		KeepAliveTime: global.KeepAliveTime, KeepAliveTimeout: global.KeepAliveTimeout,
		MaxCallSendMsgSize: global.MaxCallSendMsgSize, MaxCallRecvMsgSize: global.MaxCallRecvMsgSize,
		Secure: secure,
	}, zap.NewNop())
	if err != nil {
		return nil, WithExitCode(cobrautl.ExitBadArgs, err)
	}
	config.Logger = zap.NewNop() // the command reports the error itself
	config.DialOptions = append(config.DialOptions, ReceiveLimit(global))
	return config, nil
}

// ReceiveLimit applies --max-recv-bytes to kvd's services, which would otherwise get gRPC's 4 MiB.
func ReceiveLimit(global *command.GlobalFlags) grpc.DialOption {
	return grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(cmp.Or(global.MaxCallRecvMsgSize, math.MaxInt32)))
}

// endpoints returns the SRV records of --discovery-srv, or else --endpoints.
func endpoints(global *command.GlobalFlags) ([]string, error) {
	if domain := global.TLS.ServerName; domain != "" {
		found, err := srv.GetClient("etcd-client", domain, global.DNSClusterServiceName)
		if err != nil {
			return nil, fmt.Errorf("DNS endpoint discovery failed: %w", err)
		}
		var usable []string
		for _, endpoint := range found.Endpoints {
			if global.InsecureDiscovery || !strings.HasPrefix(endpoint, "http://") {
				usable = append(usable, endpoint)
			}
		}
		if len(usable) > 0 {
			return usable, nil
		}
	}
	given := make([]string, len(global.Endpoints))
	for i, endpoint := range global.Endpoints {
		given[i] = strings.TrimSpace(endpoint)
	}
	return given, nil
}

// identity returns the credentials, or nil if no user was given. A prompted password is stored in
// the flags, so that an etcdctl command does not prompt again.
func identity(global *command.GlobalFlags) (*clientv3.AuthConfig, error) {
	switch {
	case global.Token != "":
		return &clientv3.AuthConfig{Token: global.Token}, nil
	case global.User == "":
		return nil, nil
	case global.Password != "":
		return &clientv3.AuthConfig{Username: global.User, Password: global.Password}, nil
	}
	user, password, ok := strings.Cut(global.User, ":")
	if !ok {
		defer output.PauseProgress()()
		var err error
		if password, err = speakeasy.Ask("Password: "); err != nil {
			return nil, fmt.Errorf("cannot read the password of %s: %w", user, err)
		}
		global.Password = password
	}
	return &clientv3.AuthConfig{Username: user, Password: password}, nil
}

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

// CallAdmin sends one ShardAdmin request, and prints the response as JSON or with show.
func CallAdmin[Request any, Response proto.Message](cmd *cobra.Command, global *command.GlobalFlags,
	method func(kvdpb.ShardAdminClient, context.Context, Request, ...grpc.CallOption) (Response, error),
	req Request, show func(io.Writer, Response) error,
) error {
	return WithAdmin(cmd, global, func(ctx context.Context, admin kvdpb.ShardAdminClient, asJSON bool) error {
		resp, err := method(admin, ctx, req)
		switch {
		case err != nil:
			return err
		case asJSON:
			return output.WriteJSON(cmd.OutOrStdout(), resp)
		}
		return show(cmd.OutOrStdout(), resp)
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
		return WithExitCode(cobrautl.ExitBadFeature, errors.New("unsupported output format: use simple or json"))
	})
}
