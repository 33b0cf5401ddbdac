package backupcmd

import (
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
)

func newBackupPreferCommand() *cobra.Command {
	var from ReadFlags
	cmd := &cobra.Command{
		Use:   "prefer <url> --timeline <timeline>",
		Short: "Records which timeline to restore after --force-new-cluster, a recovery, or a copy of the cluster",
		Long: `After --force-new-cluster or a recovery, a cluster writes a new timeline. kvd cannot tell that cluster from a copy that was
started from a member's disk, so restores need --timeline, and "backup verify" fails. To end that:

1. If there is a copy, stop it, or run "kvctl backup stop" against it.
2. Run this command with the timeline that "kvctl backup status" shows for the real cluster.

The choice includes the tenants, and lasts until another cluster writes to the backup again. Nothing is removed, so you can
repeat the command with another timeline. It needs write access to the backup, but no cluster.`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			cmd.SilenceUsage = true
			if from.Timeline == "" {
				return cli.WithExitCode(cobrautl.ExitBadArgs, errors.New("name the timeline with --timeline; kvctl backup verify lists the choices"))
			}
			ctx, stop := cli.UntilInterrupted(cmd)
			defer stop()
			b, t, err := from.openFor(ctx, args[0], string(cli.SelectedCluster(cmd)), time.Time{}, cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			if t != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, fmt.Errorf("tenant %s is selected, but this is the host cluster's backup. "+
					"Run the command with no tenant selected, or with the tenant's URL: %s", t.Name, t.Where))
			}
			return b.Prefer(ctx, output.LinePrinter(cmd.OutOrStdout()))
		},
	}
	from.Add(cmd.Flags())
	return cmd
}
