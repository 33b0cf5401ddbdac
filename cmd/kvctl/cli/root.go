package cli

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"
)

// Name is the name of the program.
const Name = "kvctl"

// The sections of the help text that kvctl adds to etcdctl's.
const (
	// GroupID is the section for commands that inspect the cluster.
	GroupID = "monitoring"
	// RecoveryGroupID is the section for commands that save, restore or migrate data.
	RecoveryGroupID = "recovery"
)

// NewRoot returns the root command without subcommands, and its global flags. The flags hold the
// command's target by the time a subcommand runs.
func NewRoot() (*cobra.Command, *command.GlobalFlags) {
	global := &command.GlobalFlags{}
	root := &cobra.Command{
		Use:        Name,
		Short:      "A command line client for kvd. It has all etcdctl commands, plus commands for kvd's own features.",
		SuggestFor: []string{"etcdctl"},
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			// The command line has been parsed, so do not print the usage text for later errors.
			cmd.SilenceUsage = true
			if err := applyFormat(cmd, global); err != nil {
				return err
			}
			if err := resolveTarget(cmd, global); err != nil {
				return WithExitCode(cobrautl.ExitBadArgs, err)
			}
			suggestContextOnTLSFailure(cmd)
			return nil
		},
	}
	addGlobalFlags(root, global)
	root.AddGroup(
		command.NewKVGroup(),
		&cobra.Group{ID: GroupID, Title: "Monitoring and diagnostics commands"},
		&cobra.Group{ID: RecoveryGroupID, Title: "Backup, recovery and migration commands"},
		command.NewClusterMaintenanceGroup(),
		command.NewConcurrencyGroup(),
		command.NewAuthenticationGroup(),
		command.NewUtilityGroup(),
	)
	return root, global
}

// RejectUnknownSubcommands makes a mistyped subcommand fail. Cobra would print help and succeed.
func RejectUnknownSubcommands(cmd *cobra.Command) *cobra.Command {
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) > 0 {
			return WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("unknown %s command %q", cmd.Name(), args[0]))
		}
		return nil
	}
	cmd.RunE = func(cmd *cobra.Command, _ []string) error { return cmd.Help() }
	return cmd
}

// addGlobalFlags adds etcdctl's global flags with etcdctl's defaults and texts.
func addGlobalFlags(root *cobra.Command, global *command.GlobalFlags) {
	flags := root.PersistentFlags()
	flags.StringSliceVar(&global.Endpoints, "endpoints", []string{"127.0.0.1:2379"}, "gRPC endpoints")
	flags.String(TenantFlag, "", "run the command as root of this tenant, through the host cluster at --endpoints")
	flags.String(ContextFlag, "", "use this context instead of the current one")
	flags.String(contextsFileFlag, "", "path of the contexts file (default: ~/.config/kvctl/contexts.yaml)")
	flags.String(passwordFileFlag, "", "read the password of --user from this file")
	flags.BoolVar(&global.Debug, "debug", false, "enable client-side debug logging")
	flags.StringVarP(&global.OutputFormat, formatFlag, "w", "simple", "set the output format (fields, json, protobuf, simple, table)")
	flags.BoolVar(&global.IsHex, "hex", false, "print byte strings as hex encoded strings")
	formats := []string{"fields", "json", "protobuf", "simple", "table"}
	if err := root.RegisterFlagCompletionFunc(formatFlag, cobra.FixedCompletions(formats, cobra.ShellCompDirectiveDefault)); err != nil {
		panic(err) // cannot happen: the flag was defined above
	}

	flags.DurationVar(&global.DialTimeout, "dial-timeout", 2*time.Second, "dial timeout for client connections")
	flags.DurationVar(&global.CommandTimeOut, "command-timeout", 5*time.Second, "timeout for short running command (excluding dial timeout)")
	flags.DurationVar(&global.KeepAliveTime, "keepalive-time", 2*time.Second, "keepalive time for client connections")
	flags.DurationVar(&global.KeepAliveTimeout, "keepalive-timeout", 6*time.Second, "keepalive timeout for client connections")
	flags.IntVar(&global.MaxCallSendMsgSize, "max-request-bytes",
		0, "client-side request send limit in bytes (if 0, it defaults to 2.0 MiB (2 * 1024 * 1024).)")
	flags.IntVar(&global.MaxCallRecvMsgSize, "max-recv-bytes", 0, "client-side response receive limit in bytes (if 0, it defaults to \"math.MaxInt32\")")

	flags.BoolVar(&global.Insecure, "insecure-transport", true, "disable transport security for client connections")
	flags.BoolVar(&global.InsecureDiscovery, "insecure-discovery", true, "accept insecure SRV records describing cluster endpoints")
	flags.BoolVar(&global.InsecureSkipVerify, "insecure-skip-tls-verify", false,
		"skip server certificate verification (CAUTION: this option should be enabled only for testing purposes)")
	flags.StringVar(&global.TLS.CertFile, "cert", "", "identify secure client using this TLS certificate file")
	flags.StringVar(&global.TLS.KeyFile, "key", "", "identify secure client using this TLS key file")
	flags.StringVar(&global.TLS.TrustedCAFile, "cacert", "", "verify certificates of TLS-enabled secure servers using this CA bundle")
	flags.StringVar(&global.Token, "auth-jwt-token", "", "JWT token used for authentication (if this option is used, --user and --password should not be set)")
	flags.StringVar(&global.User, "user", "", "username[:password] for authentication (prompt if password is not supplied)")
	flags.StringVar(&global.Password, "password", "", "password for authentication (if this option is used, --user option shouldn't include password)")
	flags.StringVarP(&global.TLS.ServerName, "discovery-srv", "d", "", "domain name to query for SRV records describing cluster endpoints")
	flags.StringVarP(&global.DNSClusterServiceName, "discovery-srv-name", "", "", "service name to query when using DNS discovery")
}
