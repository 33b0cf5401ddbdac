package migratecmd

import (
	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
)

// FromFlags holds the credentials for a second cluster, for a command that defines --from itself.
type FromFlags struct{ side otherSide }

// Add registers the flags. The command must already have --from.
func (f *FromFlags) Add(cmd *cobra.Command) {
	var all cobra.Command
	f.side.flag = "from"
	f.side.addFlags(&all, "")
	cmd.Flags().AddFlagSet(all.Flags()) // skips the flags that the command has
}

// Connect opens a client of the cluster.
func (f *FromFlags) Connect(cmd *cobra.Command, global *command.GlobalFlags, endpoints []string) (*clientv3.Client, error) {
	f.side.endpoints = endpoints
	return f.side.connect(cmd, global)
}

// String repeats the flags for a suggested command, without the password.
func (f *FromFlags) String() string { return f.side.credentialFlags("from") }
