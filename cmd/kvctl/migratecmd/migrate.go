package migratecmd

import (
	"context"
	"errors"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/internal/reqctx"
)

const migrateHelp = `Migrates a live etcd or kvd cluster (the source) to the cluster at --endpoints, including revisions,
leases and users, while clients keep running.

  check    runs preflight checks without changing anything
  start    makes the cluster a standby that replicates the source
  status   shows the progress
  verify   compares the standby with the source
  switch   cuts over to the standby; writes pause for a few seconds
  abort    cancels the migration before the cutover
  back     keeps an etcd in sync after the cutover, for rollback

Progress is stored in the cluster, so you can interrupt any command and run it again from any
machine. To copy only one prefix between two clusters that both stay in use, use copy.`

// NewCommand returns `kvctl migrate`, whose subcommands move data between live clusters.
func NewCommand(global *command.GlobalFlags) *cobra.Command {
	migrate := &cobra.Command{
		Use:     "migrate <subcommand>",
		Short:   "Migrates a live cluster, or copies a key prefix between clusters",
		Long:    migrateHelp,
		GroupID: cli.RecoveryGroupID,
	}
	migrate.AddCommand(
		newMigrateCheckCommand(global), newMigrateStartCommand(global), newMigrateStatusCommand(global), newMigrateVerifyCommand(global),
		newMigrateSwitchCommand(global), newMigrateAbortCommand(global), newMigrateCopyCommand(global), newMigrateBackCommand(global),
	)
	for _, cmd := range migrate.Commands() {
		interruptible(cmd)
		if cmd.Name() != "copy" { // the other commands also inspect clusters that have been replaced
			cmd.PreRun = func(cmd *cobra.Command, _ []string) { cmd.SetContext(reqctx.AcceptStale(cmd.Context())) }
		}
	}
	return migrate
}

// exitInterrupted is a shell's exit code for an interrupted process.
const exitInterrupted = 130

// interruptible makes Ctrl-C cancel a command's context, so that the command can roll back. The
// resulting cancellation error is not printed, unless it is an alwaysPrintedError.
func interruptible(cmd *cobra.Command) {
	run := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		ctx, stop := cli.UntilInterrupted(cmd)
		defer stop()
		cmd.SetContext(ctx)
		err := run(cmd, args)
		if ctx.Err() == nil || !errors.Is(err, context.Canceled) {
			return err
		}
		var worded *alwaysPrintedError
		cmd.SilenceErrors = !errors.As(err, &worded)
		return cli.WithExitCode(exitInterrupted, err)
	}
}

// alwaysPrintedError is an error that is printed even if the user has interrupted the command with
// Ctrl-C.
type alwaysPrintedError struct{ error }

func (e *alwaysPrintedError) Unwrap() error { return e.error }
