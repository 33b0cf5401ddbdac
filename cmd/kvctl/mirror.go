package main

import (
	"fmt"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

// newMirrorCommand wraps etcdctl's make-mirror to check first that both clusters are reachable.
func newMirrorCommand(global *command.GlobalFlags) *cobra.Command {
	mirror := command.NewMakeMirrorCommand()
	run := mirror.Run
	mirror.Run = nil
	mirror.RunE = func(cmd *cobra.Command, args []string) error {
		if err := cli.PrepareTarget(cmd, global); err != nil {
			return err
		}
		if len(args) == 1 {
			config, err := destinationConfig(cmd, args[0])
			if err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			if err := cli.ReachAny(cmd.Context(), *config, cli.ReachTimeout(global)); err != nil {
				return fmt.Errorf("destination cluster: %w", err)
			}
		}
		run(cmd, args)
		return nil
	}
	return mirror
}

// destinationConfig returns the client configuration for the mirror's destination cluster.
func destinationConfig(cmd *cobra.Command, endpoint string) (*clientv3.Config, error) {
	flag := func(name string) string { return cmd.Flag(name).Value.String() }
	secure := &clientv3.SecureConfig{
		Cert: flag("dest-cert"), Key: flag("dest-key"), Cacert: flag("dest-cacert"),
		InsecureTransport: flag("dest-insecure-transport") == "true",
	}
	config, err := clientv3.NewClientConfig(&clientv3.ConfigSpec{Endpoints: []string{endpoint}, Secure: secure}, zap.NewNop())
	if err != nil {
		return nil, err
	}
	config.Logger = zap.NewNop() // the command reports the error itself
	return config, nil
}
