package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/etcdctl/v3/ctlv3/command"
	"go.etcd.io/etcd/pkg/v3/cobrautl"

	"github.com/kvd-io/kvd/backup/archive"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

func newBackupRebuildCommand(global *command.GlobalFlags) *cobra.Command {
	var from backupFlags
	var at string
	var noBackup bool
	cmd := &cobra.Command{
		Use:   "rebuild <url>",
		Short: "Restores a backup's settings, rate limits and tenants into a restored cluster",
		Long: `Completes a cluster that was created with "backup restore" and "snapshot restore". It applies the cluster settings and rate
limits of the same point in time, restores every tenant with its name, port, client CA, limits, settings and users, and then
restarts the continuous backup with the same target and keys.

Tenants are restored only if the backup was started with --tenants. Tenants that already exist are skipped, so you can run
the command again after a failure. It refuses to change a cluster that has a continuous backup.

` + momentHelp,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			moment, err := readOneTime(at, time.Now())
			if err != nil {
				return &codedError{cobrautl.ExitBadArgs, err}
			}
			return tenantCommands{global}.withFleet(cmd, func(f fleet, _ bool) error {
				ctx, stop := untilInterrupted(cmd)
				defer stop()
				b, err := openBackup(ctx, args[0], from)
				if err != nil {
					return err
				}
				r := &rebuildRun{fleet: f, from: b, at: moment, noBackup: noBackup, out: cmd.OutOrStdout()}
				return r.run(ctx)
			})
		},
	}
	cmd.Flags().StringVar(&at, "at", "", "the point in time to restore (default: the newest stored state)")
	cmd.Flags().BoolVar(&noBackup, "no-backup", false, "do not restart any backup, as for a recovery drill")
	from.add(cmd.Flags())
	return cmd
}

// rebuildRun is one run of `backup rebuild`.
type rebuildRun struct {
	fleet
	from     *backupPlace
	at       time.Time
	noBackup bool
	out      io.Writer
}

// onHost calls a function with a connection to the host cluster.
func (r *rebuildRun) onHost(ctx context.Context, work func(context.Context, kvdpb.ShardAdminClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, r.timeout)
	defer cancel()
	return work(ctx, kvdpb.NewShardAdminClient(r.client.ActiveConnection()))
}

func (r *rebuildRun) run(ctx context.Context) error {
	_, config, err := r.from.configAt(ctx, r.at)
	if err != nil {
		return err
	}
	existing := map[string]bool{}
	if err := r.onHost(ctx, func(ctx context.Context, admin kvdpb.ShardAdminClient) error {
		now, err := readConfig(ctx, admin)
		if err != nil {
			return err
		}
		if where := now.Settings[targetSetting]; where != "" {
			return fmt.Errorf("nothing was changed: this cluster has a continuous backup to %s, so it is not a newly restored one", oneLine(where))
		}
		if len(config.Tenants) > 0 {
			list, err := r.admin.List(ctx, &kvdpb.TenantListRequest{})
			if err != nil {
				return err
			}
			for _, t := range list.Tenants {
				existing[t.Tenant.GetName()] = existing[t.Tenant.GetName()] || t.Tenant.GetState() == kvdpb.Tenant_SERVING
			}
		}
		return applyConfig(ctx, admin, config)
	}); err != nil {
		return err
	}
	fmt.Fprintln(r.out, "Applied the cluster settings and rate limits.")
	failed := 0
	for _, t := range config.Tenants {
		result := "already exists, skipped"
		if !existing[t.Name] {
			if result, err = r.tenant(ctx, t); err != nil {
				result, failed = "FAILED: "+explain(err).Error(), failed+1
			}
		}
		if fmt.Fprintf(r.out, "Tenant %s: %s\n", oneLine(t.Name), oneLine(strings.ReplaceAll(result, "\n", " "))); ctx.Err() != nil {
			return ctx.Err()
		}
	}
	switch where := oneLine(config.Settings[targetSetting]); {
	case failed > 0:
		return fmt.Errorf("%d of %d tenants failed, and the backup was not restarted. Restore or create them, and run this command again",
			failed, len(config.Tenants))
	case r.noBackup || where == "":
		_, err = fmt.Fprintln(r.out, "This cluster has no continuous backup.")
	default:
		err = r.onHost(ctx, func(ctx context.Context, admin kvdpb.ShardAdminClient) error {
			return applyBackupConfig(ctx, admin, config)
		})
		if err == nil {
			_, err = fmt.Fprintf(r.out, "The continuous backup to %s is restarting in a new timeline. Check it with: kvctl backup status\n", where)
		}
	}
	return err
}

// tenant restores one tenant, and describes the result.
func (r *rebuildRun) tenant(ctx context.Context, t *kvdpb.ArchiveTenant) (result string, _ error) {
	b, err := r.from.openTenant(ctx, t)
	if err != nil {
		return "", err
	}
	wanted, config, err := b.configAt(ctx, r.at)
	if err != nil {
		return "", err
	}
	dir, err := os.MkdirTemp(tempDir(), "kvctl-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	// The bump makes clients that have seen later revisions list their keys again.
	file := snapshotFlags{path: filepath.Join(dir, "tenant.db"), bump: restoreBump}
	done, err := archive.Restore(ctx, archive.Restoring{Wanted: wanted, Output: file.path})
	if err != nil {
		return "", err
	}
	created, err := file.send(ctx, r.admin, &kvdpb.TenantRestoreRequest{Name: t.Name, Settings: tenantSettingsOf(t)})
	if err != nil {
		return "", err
	}
	err = r.inside(ctx, t.Name, func(ctx context.Context, tenant kvdpb.ShardAdminClient) error {
		if err := applyConfig(ctx, tenant, config); err != nil || r.noBackup {
			return err
		}
		return applyBackupConfig(ctx, tenant, config)
	})
	if err != nil {
		return "", fmt.Errorf("its data was restored, but not all of its settings: %w", err)
	}
	if result = fmt.Sprintf("restored from revision %d", done.Revision); r.at.IsZero() {
		result += ", last backed up at " + showTime(wanted.Catalog.Latest().Local())
	}
	if urls := created.GetTenant().GetClientUrls(); len(urls) > 0 {
		result += "; it serves at " + strings.Join(urls, ",")
	}
	if done.Warnings != "" {
		result += ". Warning: " + done.Warnings
	}
	return result, nil
}

func tenantSettingsOf(t *kvdpb.ArchiveTenant) *kvdpb.TenantSettings {
	l := t.Limits
	return &kvdpb.TenantSettings{
		Port: new(t.PortPosition != 0), PortPosition: t.PortPosition, ClientCa: t.ClientCa,
		Bytes: new(l.GetBytes()), Requests: new(l.GetRequests()), Writes: new(l.GetWrites()),
		Traffic: new(l.GetTraffic()), Connections: new(l.GetConnections()), Watches: new(l.GetWatches()), Shards: new(l.GetShards()),
	}
}

// configAt returns the state and the configuration at a time, or the newest ones for the zero time.
func (b *backupPlace) configAt(ctx context.Context, at time.Time) (archive.Wanted, *kvdpb.ArchiveConfig, error) {
	wanted, err := archive.Resolve(ctx, b.Place, b.lines, archive.Point{Time: at})
	if err != nil {
		return wanted, nil, err
	}
	config, err := archive.ReadConfig(ctx, wanted)
	return wanted, config, err
}

// errNoTenantBackup means that a host cluster's backup has no directory for a tenant.
var errNoTenantBackup = errors.New("it is not in this backup: its files are missing, or the backup did not include tenants")

// openTenant opens a tenant's part of its host cluster's backup.
func (b *backupPlace) openTenant(ctx context.Context, t *kvdpb.ArchiveTenant) (*backupPlace, error) {
	if strings.ContainsAny(t.Name, "/.") {
		return nil, errors.New("its name is not valid")
	}
	where := archive.TenantTarget(b.where, t.Name, t.ClusterId)
	if _, err := os.Stat(where.Directory); where.Directory != "" && errors.Is(err, os.ErrNotExist) {
		return nil, errNoTenantBackup
	}
	tenant, err := openBackupAt(ctx, where, b.Keys, backupFlags{cluster: b.lines[0].Line.Cluster})
	if errors.Is(err, errNoBackup) {
		return nil, errNoTenantBackup
	}
	return tenant, err
}
