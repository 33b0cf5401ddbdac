package migratecmd

import (
	"strings"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
)

// StandbyFlags holds the credentials for a standby, for a command whose endpoints are its source.
type StandbyFlags struct{ side otherSide }

// Add registers the flags.
func (f *StandbyFlags) Add(cmd *cobra.Command) {
	f.side.flag, f.side.endpointsFlag = "standby", "from"
	flags := cmd.Flags()
	flags.StringVar(&f.side.user, "standby-user", "", "username:password for the standby")
	flags.StringVar(&f.side.cacert, "standby-cacert", "", "CA bundle for verifying the standby's certificates")
	flags.StringVar(&f.side.cert, "standby-cert", "", "client certificate file for the standby")
	flags.StringVar(&f.side.key, "standby-key", "", "client key file for the standby")
}

// Connect opens a client of the standby.
func (f *StandbyFlags) Connect(cmd *cobra.Command, global *command.GlobalFlags, endpoints []string) (*clientv3.Client, error) {
	f.side.endpoints = endpoints
	for i, endpoint := range endpoints {
		if !strings.Contains(endpoint, "://") && f.side.cacert+f.side.cert == "" { // as for --endpoints
			f.side.endpoints[i] = "http://" + endpoint
		}
	}
	return f.side.connect(cmd, global)
}

// String repeats the flags for a suggested command, without the password.
func (f *StandbyFlags) String() string { return f.side.credentialFlags(f.side.flag) }
