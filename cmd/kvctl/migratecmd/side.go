package migratecmd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/url"
	"os"
	"strings"

	"github.com/spf13/cobra"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/internal/netutil"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// move holds the state of one `kvctl migrate` command. The connection to the source cluster uses
// the --from flags, and the connection to the destination uses the global flags.
type move struct {
	global *command.GlobalFlags
	from   otherSide
	// dir holds temporary snapshots.
	dir string

	source, to *clientv3.Client
	// cluster identifies the destination (the host cluster or a tenant) in the commands that the
	// output suggests.
	cluster textutil.CommandTarget
	// now is the destination's standby status at the start of the command.
	now *kvdpb.StandbyStatus
}

func newMove(cmd *cobra.Command, global *command.GlobalFlags) *move {
	m := &move{global: global, from: otherSide{flag: "from"}}
	m.from.addFlags(cmd, "the source cluster (default: the URLs that the migration was started with)")
	return m
}

// addDir adds the flag --dir, for the commands that store a temporary snapshot of the source.
func (m *move) addDir(cmd *cobra.Command) {
	cmd.Flags().StringVar(&m.dir, "dir", os.TempDir(), "directory for the temporary snapshot of the source")
}

// connect connects to both clusters and reads the migration's status.
func (m *move) connect(cmd *cobra.Command) error {
	err := m.connectTo(cmd)
	if err == nil {
		err = m.connectFrom(cmd)
	}
	if err != nil {
		m.close()
	}
	return err
}

// connectStandby is like connect, but fails unless the destination is a standby.
func (m *move) connectStandby(cmd *cobra.Command) error {
	err := m.connectTo(cmd)
	if err == nil && m.now.Standby == nil {
		err = m.advise(&migrateclient.NoStandbyError{Origin: m.now.Origin})
	}
	if err == nil {
		err = m.connectFrom(cmd)
	}
	if err != nil {
		m.close()
	}
	return err
}

// connectTo connects to the destination only.
func (m *move) connectTo(cmd *cobra.Command) error {
	cmd.SilenceUsage = true // later errors are not usage errors
	if err := cli.EnterTenant(cmd, m.global); err != nil {
		return err
	}
	m.cluster = cli.SelectedCluster(cmd)
	var err error
	if m.to, err = m.openDestination(cmd); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), m.global.CommandTimeOut)
	defer cancel()
	m.now, err = kvdpb.NewStandbyAdminClient(m.to.ActiveConnection()).Status(ctx, &kvdpb.StandbyStatusRequest{})
	if r := m.now.GetStandby().GetRestore(); r != nil {
		return fmt.Errorf("revision %d of a backup is being restored into the cluster; see %s", r.Revision, m.cluster.Command("status"))
	}
	return m.advise(err)
}

func (m *move) connectFrom(cmd *cobra.Command) (err error) {
	if len(m.from.endpoints) == 0 {
		m.from.endpoints = recordedSourceEndpoints(m.now)
	}
	m.source, err = m.from.connect(cmd, m.global)
	return err
}

// recordedSourceEndpoints returns the source's endpoints as recorded by the destination, or nil.
func recordedSourceEndpoints(now *kvdpb.StandbyStatus) (endpoints []string) {
	name := cmp.Or(now.GetStandby().GetName(), now.GetOrigin().GetName())
	for _, endpoint := range strings.Split(name, ",") {
		if u, err := url.Parse(endpoint); err != nil || u.Host == "" {
			return nil
		}
		endpoints = append(endpoints, endpoint)
	}
	return endpoints
}

func (m *move) close() {
	for _, client := range []*clientv3.Client{m.source, m.to} {
		if client != nil {
			_ = client.Close() // there is nothing to flush
		}
	}
}

// place returns the host name and process ID of this command.
func place() string {
	host, err := os.Hostname()
	if err != nil {
		host = "an unknown host"
	}
	return fmt.Sprintf("%s, process %d", host, os.Getpid())
}

// advise turns a migration error into a message for the user, which suggests the command to run
// next.
func (m *move) advise(err error) error {
	var none *migrateclient.NoStandbyError
	step := func(name string) string { return "`" + m.cluster.Command("migrate %s", name) + "`" }
	next, follower := "", m.now.GetStandby().GetFollower()
	resumes := follower != nil && !follower.Stopped
	switch {
	case err == nil:
		return nil
	case errors.As(err, &none) && none.Origin != nil:
		next = "to roll back, run " + step("back")
	case errors.As(err, &none):
		next = "run " + step("start") + " to make it a standby"
	case errors.Is(err, fence.ErrForeign):
		next = foreignAdvice(err)
	case errors.Is(err, migrateclient.ErrClients) && !errors.Is(err, migrateclient.ErrClosed) && resumes:
		next = clientsAdvice
	case errors.Is(err, migrateclient.ErrClients) && !errors.Is(err, migrateclient.ErrClosed):
		next = clientsAdvice + "; the check for clients may have stopped replication, so run " + step("start") + " again if it has exited"
	case migrateclient.Diverged(err):
		next = "the standby has diverged from the source: run " + step("abort") + ", then " + step("start") + " with a new cluster"
	case errors.Is(err, migrateclient.ErrClosed):
		next = "run " + step("abort") + " to allow writes at the source again, or " + step("switch") + " to resume the cutover"
	case errors.Is(err, migrateclient.ErrNotSwitched) && resumes:
		next = "the members resume following within a minute; after you have fixed the cause, run " + step("switch") + " again"
	case errors.Is(err, migrateclient.ErrNotSwitched):
		next = "run " + step("start") + " to resume replication; after you have fixed the cause, run " + step("switch") + " again"
	case errors.Is(err, migrateclient.ErrTakenOver):
		next = "run " + step("status") + " to see which process is replicating now"
	case status.Code(err) == codes.Unimplemented:
		return cli.WithExitCode(cobrautl.ExitBadFeature, fmt.Errorf(
			"the server at --endpoints cannot be a standby: it is not kvd, or runs an older version; see `%s`", m.cluster.Command("cluster versions")))
	}
	text := err.Error()
	if s, ok := status.FromError(err); ok {
		text = s.Message()
	}
	if next != "" {
		text += "\nnext: " + next
	}
	return &adviceError{text, err}
}

const clientsAdvice = "connect the clients through `kvd proxy`, or stop or move them and confirm that with --clients-moved"

const reservedAdvice = "finish that rollback first; delete the role only if that migration's cluster is no longer in use"

// foreignAdvice returns the next step for a standby whose source belongs to another migration.
func foreignAdvice(err error) string {
	if errors.Is(err, fence.ErrReserved) {
		return reservedAdvice
	}
	return "leave the source fenced, and check the migration status of its other standbys; if one has taken over, delete this standby. " +
		"Only if no cluster has taken over or is cutting over, run `etcdctl alarm disarm` on the source"
}

// credentialFlags repeats the cluster's credential flags for a suggested command, in which the
// cluster's endpoints flag has the given name. It omits the password.
func (o *otherSide) credentialFlags(name string) (flags string) {
	user, _, _ := strings.Cut(o.user, ":")
	if user != "" {
		user += ":PASSWORD"
	}
	for _, flag := range [][2]string{{"cacert", o.cacert}, {"cert", o.cert}, {"key", o.key}, {"user", user}} {
		if flag[1] != "" {
			flags += fmt.Sprintf(" --%s-%s %s", name, flag[0], output.ShellWord(flag[1]))
		}
	}
	return flags
}

// adviceError wraps an error with a message that is written for the user.
type adviceError struct {
	text string
	err  error
}

func (e *adviceError) Error() string { return e.text }

func (e *adviceError) Unwrap() error { return e.err }

// otherSide holds the connection flags of a second cluster, such as the source of a migration.
type otherSide struct {
	// endpointsFlag is the flag with the endpoints, if it differs from flag.
	endpointsFlag string
	// flag is the name of the endpoints flag, such as "from", and the prefix of the other flags.
	flag              string
	endpoints         []string
	user              string
	cacert, cert, key string
	// tls is set by connect. It is nil without TLS.
	tls *tls.Config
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
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--%s is missing: set it to the client URLs of the other cluster",
			o.flag))
	}
	named := cmp.Or(o.endpointsFlag, o.flag)
	config, err := clientv3.NewClientConfig(&clientv3.ConfigSpec{
		Endpoints: o.endpoints, DialTimeout: global.DialTimeout, KeepAliveTime: global.KeepAliveTime, KeepAliveTimeout: global.KeepAliveTimeout,
		Secure: &clientv3.SecureConfig{Cacert: o.cacert, Cert: o.cert, Key: o.key},
	}, zap.NewNop())
	if err != nil {
		return nil, cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("--%s: %w", named, err))
	}
	o.tls, config.DialOptions = config.TLS, append(config.DialOptions, cli.ReceiveLimit(global))
	config.Logger = zap.NewNop() // the command reports the error itself
	if err := cli.ReachAny(cmd.Context(), *config, cli.ReachTimeout(global)); err != nil {
		return nil, fmt.Errorf("--%s: %w", named, &otherClusterError{error: err, flag: o.flag})
	}
	config.Username, config.Password, _ = strings.Cut(o.user, ":")
	netutil.UseRelogin(config)
	client, err := clientv3.New(*config)
	if err != nil {
		return nil, cli.WithExitCode(cobrautl.ExitBadConnection, errors.Join(fmt.Errorf("--%s", named), err))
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
