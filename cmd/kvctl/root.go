package main

import (
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	etcdversion "go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/admincmd"
	"github.com/kvd-io/kvd/cmd/kvctl/backupcmd"
	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/healthcmd"
	"github.com/kvd-io/kvd/cmd/kvctl/historycmd"
	"github.com/kvd-io/kvd/cmd/kvctl/migratecmd"
	"github.com/kvd-io/kvd/cmd/kvctl/tenantcmd"
	"github.com/kvd-io/kvd/version"
)

// newRoot builds etcdctl's command tree under the name kvctl, and adds kvd's own commands. It
// mirrors etcdctl's package ctlv3, which does not export its root command.
func newRoot() *cobra.Command {
	cobra.EnablePrefixMatching = true
	root, global := cli.NewRoot()
	root.AddCommand(
		historycmd.NewGetCommand(global),
		newPutCommand(),
		command.NewDelCommand(),
		newTxnCommand(global),
		newCompactionCommand(global),
		command.NewAlarmCommand(),
		newDefragCommand(global),
		newEndpointCommand(global),
		newMoveLeaderCommand(global),
		command.NewWatchCommand(),
		newVersionCommand(),
		newLeaseCommand(),
		newMemberCommand(global),
		backupcmd.NewSnapshotCommand(global),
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
	describeGroups(root)
	cli.Guard(root, global)
	root.AddCommand(
		migratecmd.NewAdoptCommand(),
		backupcmd.NewCommand(global),
		healthcmd.NewStatusCommand(global),
		healthcmd.NewTopCommand(global),
		historycmd.NewHistoryCommand(global),
		historycmd.NewUndoCommand(global),
		migratecmd.NewCommand(global),
		migratecmd.NewStandbyCommand(global),
		admincmd.NewLimitCommand(global),
		admincmd.NewRecoverCommand(global),
		admincmd.NewClusterCommand(global),
		admincmd.NewShardCommand(global),
		tenantcmd.NewCommand(global),
		healthcmd.NewConsoleCommand(global),
		newCertCommand(global),
		cli.NewContextCommand(),
		healthcmd.NewEventsCommand(global),
	)
	root.AddCommand(healthcmd.NewDiagnosticCommands(global)...)
	healthcmd.AddLeaseStatus(root, global)
	addAuthApply(root, global)
	escapeNameLists(root, global)
	addUserDetailJSON(root, global)
	trackOperations(root)
	cli.AcceptDurations(root)
	keepAbbreviation(root)
	command.SetHelpCmdGroup(root)

	// As in etcdctl, hide the many global flags from each command's help. `kvctl options` lists
	// them.
	root.PersistentFlags().VisitAll(func(f *pflag.Flag) { f.Hidden = true })
	root.Flags().BoolP("help", "h", false, "help for "+cli.Name)
	root.Flags().Lookup("help").Hidden = true
	help := root.HelpFunc()
	root.SetHelpFunc(func(cmd *cobra.Command, args []string) {
		help(cmd, args)
		fmt.Fprintf(cmd.OutOrStdout(), "Use \"%s options\" for a list of global command-line options (applies to all commands).\n", cli.Name)
	})
	return root
}

// newVersionCommand adds kvctl's version to the output of etcdctl's version command.
func newVersionCommand() *cobra.Command {
	cmd := command.NewVersionCommand()
	etcdctl := cmd.Run
	cmd.Run, cmd.RunE = nil, func(cmd *cobra.Command, args []string) error {
		if cli.WantsJSON(cmd) {
			return json.NewEncoder(cmd.OutOrStdout()).Encode(map[string]string{
				"kvctl": version.Version, "etcdctl": etcdversion.Version, "api": etcdversion.APIVersion,
			})
		}
		etcdctl(cmd, args)
		_, err := fmt.Println("kvctl version:", version.Version)
		return err
	}
	return cmd
}

// newLeaseCommand lets `lease grant` take its TTL as a duration too.
func newLeaseCommand() *cobra.Command {
	lease := command.NewLeaseCommand()
	grant, _, _ := lease.Find([]string{"grant"}) // etcdctl has this command
	grant.Short = "Creates a lease; the TTL is a number of seconds or a duration such as 1d"
	grant.PreRunE = func(_ *cobra.Command, args []string) (err error) {
		if len(args) == 1 {
			if args[0], err = cli.InUnits(args[0], time.Second); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
		}
		return nil
	}
	return lease
}

// renamer replaces "etcdctl" with "kvctl", except in links to etcdctl's manual.
var renamer = strings.NewReplacer("/etcdctl/", "/etcdctl/", "etcdctl", cli.Name)

// rename applies renamer to the help texts of all subcommands.
func rename(parent *cobra.Command) {
	for _, cmd := range parent.Commands() {
		for _, text := range []*string{&cmd.Short, &cmd.Long, &cmd.Example} {
			*text = renamer.Replace(*text)
		}
		rename(cmd)
	}
}

// describeGroups replaces the help texts of etcdctl's command groups, which only repeat their
// names.
func describeGroups(root *cobra.Command) {
	summaries := map[string]string{
		"alarm":     "Lists and clears the alarms NOSPACE and CORRUPT, which block writes",
		"auth":      "Enables or disables authentication, and applies users from a file",
		"check":     "Measures a cluster's performance and memory use with a test load",
		"downgrade": "Sends etcd's downgrade requests; to roll kvd back, see docs/upgrades.md",
		"endpoint":  "Checks the health, status or data hash of individual members",
		"lease":     "Grants, renews, inspects and revokes leases, which make keys expire",
		"member":    "Lists, adds and removes members, and checks whether they are safe to stop",
		"role":      "Manages roles and their permissions on keys",
		"user":      "Manages users, their passwords and their roles",
	}
	for _, cmd := range root.Commands() {
		if summary, found := summaries[cmd.Name()]; found {
			cmd.Short, cmd.Long = summary, ""
		}
	}
}

// keepAbbreviation adds aliases so that `kvctl t` means txn and `kvctl h` means help, as in
// etcdctl. kvctl's additional commands would otherwise make these prefixes ambiguous.
func keepAbbreviation(root *cobra.Command) {
	root.InitDefaultHelpCmd()
	for _, cmd := range root.Commands() {
		switch cmd.Name() {
		case "txn":
			cmd.Aliases = append(cmd.Aliases, "t")
		case "help":
			cmd.Aliases = append(cmd.Aliases, "h", "he")
		}
	}
}
