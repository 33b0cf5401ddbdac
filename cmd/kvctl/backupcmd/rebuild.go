package backupcmd

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/cmd/kvctl/cli"
	"github.com/kvd-io/kvd/cmd/kvctl/output"
	"github.com/kvd-io/kvd/cmd/kvctl/tenantcmd"
	backupclient "github.com/kvd-io/kvd/feature/archive/client"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
)

const rebuildHelp = `Completes a cluster that was restored with "backup restore". It compares the cluster with the backup and
applies the difference: the cluster settings and rate limits, and every tenant with its name, port, client CA, limits, settings,
users and keys. It then restarts the continuous backup with its newest target and keys.

Run it again after any failure. An existing tenant is replaced only if it was never used, or with --replace. If the backup
lacks a tenant, leave that tenant out with --except.

A cluster that has a continuous backup is changed only with --only, which restores single tenants, including purged ones.

` + cli.TimeHelp

func newBackupRebuildCommand(global *command.GlobalFlags) *cobra.Command {
	from := ReadFlags{IntoTenant: true}
	var at, to string
	var keys []string
	r := &backupclient.Rebuild{}
	cmd := &cobra.Command{
		Use:   "rebuild <url>",
		Short: "Restores a backup's settings, rate limits and tenants into a restored cluster",
		Long:  rebuildHelp,
		Example: `  kvctl backup rebuild s3://bucket/store --dry-run
  kvctl backup rebuild s3://bucket/store --only team-a --at 14:05 --replace`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := readRebuildFlags(r, at, to, keys); err != nil {
				return cli.WithExitCode(cobrautl.ExitBadArgs, err)
			}
			return withCluster(cmd, global, func(f tenantclient.Fleet) error {
				ctx, stop := cli.UntilInterrupted(cmd)
				defer stop()
				r.Applied = tenantcmd.NotePrinter(cmd)
				r.Fleet, r.Name, r.TempDir, r.Say = f, cli.SelectedCluster(cmd), cli.TempDir(), output.LinePrinter(cmd.OutOrStdout())
				r.Open = func(own uint64) (*backupclient.Backup, error) {
					b, err := from.open(ctx, args[0], backupclient.Selection{Own: own, PreferOwn: len(r.Only) > 0}, cmd.ErrOrStderr())
					if err != nil {
						return nil, err
					}
					t, err := from.findTenant(ctx, b, string(r.Name), r.At, cmd.ErrOrStderr())
					if t != nil {
						return nil, fmt.Errorf("this is the backup of the host cluster: use --only %s instead of --tenant, with no tenant selected", t.Name)
					}
					return b, err
				}
				return r.Run(ctx)
			})
		},
	}
	f := cmd.Flags()
	f.StringVar(&at, "at", "", "the point in time to restore (default: the newest stored state)")
	f.BoolVar(&r.NoBackup, "no-backup", false, "do not restart any backup, as for a recovery drill")
	f.BoolVar(&r.DryRun, "dry-run", false, "print the differences and change nothing")
	f.StringSliceVar(&r.Only, "only", nil, "restore only these tenants, and change nothing else")
	f.StringSliceVar(&r.Except, "except", nil, "leave these tenants out")
	f.BoolVar(&r.Replace, "replace", false, "replace tenants that have other data; they can be undeleted for seven days")
	f.StringVar(&to, "backup-to", "", "continue the cluster's backup at this URL")
	f.StringArrayVar(&keys, "encrypt-to", nil, "continue the cluster's backup with these keys, as in backup start")
	from.Add(f)
	from.allowLostState(cmd)
	return cmd
}

func readRebuildFlags(r *backupclient.Rebuild, at, to string, keys []string) (err error) {
	switch {
	case (to != "" || keys != nil) && (r.NoBackup || r.Only != nil):
		return errors.New("--backup-to and --encrypt-to cannot be combined with --no-backup or --only")
	case r.Only != nil && r.Except != nil:
		return errors.New("--only and --except cannot be combined")
	case r.Only != nil && len(r.Only) == 0 || slices.Contains(r.Only, ""): // for example, from an unset shell variable
		return errors.New("--only is empty: name a tenant")
	}
	if to != "" {
		where, err := cli.ParseBackupTarget(to)
		if err != nil {
			return fmt.Errorf("--backup-to: %w", err)
		}
		r.Target = where.String()
	}
	if keys != nil {
		recipients, err := readRecipients(keys)
		if err != nil {
			return fmt.Errorf("--encrypt-to: %w", err)
		}
		r.Keys = new(recipients.String())
	}
	r.At, err = cli.ParseTime(at, time.Now())
	return err
}
