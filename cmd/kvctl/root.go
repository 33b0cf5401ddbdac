package main

import (
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/version"
)

const name = "kvctl"

// newRoot builds etcdctl's command tree under the name kvctl, and adds kvd's own commands. It
// mirrors etcdctl's package ctlv3, which does not export its root command.
func newRoot() *cobra.Command {
	cobra.EnablePrefixMatching = true
	global := &command.GlobalFlags{}
	root := &cobra.Command{
		Use:        name,
		Short:      "A command line client for kvd. It has all etcdctl commands, plus commands for kvd's own features.",
		SuggestFor: []string{"etcdctl"},
		PersistentPreRunE: func(cmd *cobra.Command, _ []string) error {
			// The command line has been parsed, so do not print the usage text for later errors.
			cmd.SilenceUsage = true
			if err := resolveTarget(cmd, global); err != nil {
				return &codedError{cobrautl.ExitBadArgs, err}
			}
			return nil
		},
	}
	addGlobalFlags(root, global)
	root.AddGroup(
		command.NewKVGroup(),
		&cobra.Group{ID: shardGroup, Title: "Shard and cluster commands"},
		command.NewClusterMaintenanceGroup(),
		command.NewConcurrencyGroup(),
		command.NewAuthenticationGroup(),
		command.NewUtilityGroup(),
	)
	root.AddCommand(
		newGetCommand(global),
		newPutCommand(),
		command.NewDelCommand(),
		newTxnCommand(global),
		command.NewCompactionCommand(),
		command.NewAlarmCommand(),
		newDefragCommand(global),
		newEndpointCommand(global),
		newMoveLeaderCommand(global),
		command.NewWatchCommand(),
		newVersionCommand(),
		command.NewLeaseCommand(),
		newMemberCommand(global),
		newSnapshotCommand(global),
		newMirrorCommand(global),
		command.NewLockCommand(),
		command.NewElectCommand(),
		command.NewAuthCommand(),
		command.NewUserCommand(),
		command.NewRoleCommand(),
		command.NewCheckCommand(),
		command.NewCompletionCommand(),
		command.NewDowngradeCommand(),
		command.NewOptionsCommand(root),
	)
	rename(root)
	guard(root, global)
	root.AddCommand(newHistoryCommand(global), newStatusCommand(global), newUndoCommand(global), newConsoleCommand(global),
		newTopCommand(global), newBackupCommand(global), newShardCommand(global), newClusterCommand(global), newLimitCommand(global), newTenantCommand(global))
	root.AddCommand(insightCommands(global)...)
	addLeaseStatus(root, global)
	addAuthApply(root, global)
	root.AddCommand(newMigrateCommand(global))
	root.AddCommand(newCertCommand(global), newContextCommand())
	keepAbbreviation(root)
	keepConsoleAbbreviation(root)
	command.SetHelpCmdGroup(root)

	// As in etcdctl, hide the many global flags from each command's help. `kvctl options` lists
	// them.
	root.PersistentFlags().VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	root.Flags().BoolP("help", "h", false, "help for "+name)
	root.Flags().Lookup("help").Hidden = true
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		help(cmd, args)
		fmt.Fprintf(cmd.OutOrStdout(), "Use \"%s options\" for a list of global command-line options (applies to all commands).\n", name)
	})
	return root
}

// addGlobalFlags adds etcdctl's global flags with etcdctl's defaults and texts.
func addGlobalFlags(root *cobra.Command, global *command.GlobalFlags) {
	flags := root.PersistentFlags()
	flags.StringSliceVar(&global.Endpoints, "endpoints", []string{"127.0.0.1:2379"}, "gRPC endpoints")
	flags.String(tenantFlag, "", "run the command as root of this tenant, through the host cluster at --endpoints")
	flags.String(contextFlag, "", "use this context instead of the current one")
	flags.String(contextsFileFlag, "", "path of the contexts file (default: ~/.config/kvctl/contexts.yaml)")
	flags.String(passwordFileFlag, "", "read the password of --user from this file")
	flags.BoolVar(&global.Debug, "debug", false, "enable client-side debug logging")
	flags.StringVarP(&global.OutputFormat, "write-out", "w", "simple", "set the output format (fields, json, protobuf, simple, table)")
	flags.BoolVar(&global.IsHex, "hex", false, "print byte strings as hex encoded strings")
	formats := []string{"fields", "json", "protobuf", "simple", "table"}
	if err := root.RegisterFlagCompletionFunc("write-out", cobra.FixedCompletions(formats, cobra.ShellCompDirectiveDefault)); err != nil {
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

// newVersionCommand adds kvctl's version to the output of etcdctl's version command.
func newVersionCommand() *cobra.Command {
	cmd := command.NewVersionCommand()
	etcdctl := cmd.Run
	cmd.Run = func(cmd *cobra.Command, args []string) {
		etcdctl(cmd, args)
		fmt.Println("kvctl version:", version.Version)
	}
	return cmd
}

// rename replaces "etcdctl" with "kvctl" in the help texts of all subcommands. Links to
// etcdctl's manual stay as they are.
func rename(parent *cobra.Command) {
	for _, cmd := range parent.Commands() {
		for _, text := range []*string{&cmd.Short, &cmd.Long, &cmd.Example} {
			*text = strings.NewReplacer("/etcdctl/", "/etcdctl/", "etcdctl", name).Replace(*text)
		}
		rename(cmd)
	}
}
