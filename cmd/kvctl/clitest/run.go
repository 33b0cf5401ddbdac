package clitest

import (
	"bytes"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
)

// NewRoot returns kvctl's root command with only the given subcommands.
func NewRoot(commands ...func(*command.GlobalFlags) *cobra.Command) *cobra.Command {
	root, global := cli.NewRoot()
	for _, newCommand := range commands {
		root.AddCommand(newCommand(global))
	}
	return root
}

// Run runs a command line in this process and returns its output and exit code.
func Run(root *cobra.Command, args ...string) (stdout, stderr string, code int) {
	var out, errs bytes.Buffer
	root.SetOut(&out)
	root.SetErr(&errs)
	root.SetArgs(args)
	code = cli.ExitCodeOf(root.Execute())
	return out.String(), errs.String(), code
}
