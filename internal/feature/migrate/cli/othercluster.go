package cli

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/cli/exitcode"
	"github.com/kvd-io/kvd/internal/cli/reach"
	"github.com/kvd-io/kvd/internal/net/relogin"
)

// otherSide holds the connection flags of a second cluster, such as the source of a migration.
type otherSide struct {
	// flag is the name of the endpoints flag, such as "from", and the prefix of the other flags.
	flag              string
	endpoints         []string
	user              string
	cacert, cert, key string
}

func (o *otherSide) addFlags(cmd *cobra.Command, what string) {
	flags := cmd.Flags()
	flags.StringSliceVar(&o.endpoints, o.flag, nil, "client URLs of "+what)
	flags.StringVar(&o.user, o.flag+"-user", "", "username:password of a user with the root role in that cluster")
	flags.StringVar(&o.cacert, o.flag+"-cacert", "", "CA bundle for verifying that cluster's certificates")
	flags.StringVar(&o.cert, o.flag+"-cert", "", "client certificate file for that cluster")
	flags.StringVar(&o.key, o.flag+"-key", "", "client key file for that cluster")
}

// connect opens a client of the cluster.
func (o *otherSide) connect(cmd *cobra.Command, global *command.GlobalFlags) (*clientv3.Client, error) {
	if len(o.endpoints) == 0 {
		return nil, exitcode.Wrap(cobrautl.ExitBadArgs, fmt.Errorf("--%s is missing: set it to the client URLs of the other cluster",
			o.flag))
	}
	config, err := clientv3.NewClientConfig(&clientv3.ConfigSpec{
		Endpoints: o.endpoints, DialTimeout: global.DialTimeout, KeepAliveTime: global.KeepAliveTime, KeepAliveTimeout: global.KeepAliveTimeout,
		Secure: &clientv3.SecureConfig{Cacert: o.cacert, Cert: o.cert, Key: o.key},
	}, zap.NewNop())
	if err != nil {
		return nil, exitcode.Wrap(cobrautl.ExitBadArgs, fmt.Errorf("--%s: %w", o.flag, err))
	}
	config.Logger = zap.NewNop() // the command reports the error itself
	if err := reach.Any(cmd.Context(), *config, reach.Timeout(global)); err != nil {
		return nil, fmt.Errorf("--%s: %w", o.flag, &otherClusterError{error: err, flag: o.flag})
	}
	config.Username, config.Password, _ = strings.Cut(o.user, ":")
	relogin.Use(config)
	client, err := clientv3.New(*config)
	if err != nil {
		return nil, exitcode.Wrap(cobrautl.ExitBadConnection, errors.Join(fmt.Errorf("--%s", o.flag), err))
	}
	return client, nil
}

// otherClusterError wraps a connection error for the second cluster. It rewrites the flag names in
// the message, so that the user is told to set --from-cacert, for example, instead of --cacert.
type otherClusterError struct {
	error
	flag string
}

func (e *otherClusterError) Error() string {
	return strings.NewReplacer("--cacert", "--"+e.flag+"-cacert", "--cert", "--"+e.flag+"-cert", "--key", "--"+e.flag+"-key").Replace(e.error.Error())
}

func (e *otherClusterError) Unwrap() error { return e.error }
