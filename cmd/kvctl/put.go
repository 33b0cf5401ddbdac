package main

import (
	"errors"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

// newPutCommand wraps etcdctl's put to reject extra arguments, which etcdctl silently drops.
func newPutCommand() *cobra.Command {
	put := command.NewPutCommand()
	put.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) <= 2 {
			return nil
		}
		cmd.SilenceUsage = true
		return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("put takes a key and a value: quote the value if it contains spaces"))
	}
	return put
}
