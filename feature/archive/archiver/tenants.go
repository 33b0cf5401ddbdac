package archiver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/config/backuptarget"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The host cluster's backup includes the tenants unless the backup-tenants setting is off. That
// backup lists the tenants, and each tenant writes its own data under the host cluster's backup
// target, with the same encryption keys and retention period. This does not affect a backup that a
// tenant has configured for itself.

// backupConfiguration implements Config.Configuration. The function that it returns
// provides the cluster's current settings, rate limits and tenants for the backup.
func (b *Backups) backupConfiguration() func() *kvdpb.ArchiveConfig {
	var mu sync.Mutex
	var seen *clusterstate.View
	var record *kvdpb.Tenant
	var config *kvdpb.ArchiveConfig
	return func() *kvdpb.ArchiveConfig {
		mu.Lock()
		defer mu.Unlock()
		v, before := b.c.Placement.View(), record
		if b.c.Tenant != nil {
			record = b.c.Tenant()
		}
		if seen == nil || record != before || v.SettingsVersion != seen.SettingsVersion || !clusterstate.SameLimits(v, seen) ||
			!slices.Equal(v.Tenants(), seen.Tenants()) || v.Auth.Enabled() != seen.Auth.Enabled() {
			if next := b.configurationOf(v, record); !proto.Equal(next, config) {
				config = next
			}
		}
		seen = v
		return config
	}
}

func (b *Backups) recordOf(t *kvdpb.Tenant) *kvdpb.ArchiveTenant {
	return &kvdpb.ArchiveTenant{
		Name: t.Name, ClusterId: t.ClusterId, ClientCa: t.ClientCa, Open: t.Open, Limits: t.Limits,
		Port: uint32(b.c.TenantPort(t.Port)), PortPosition: t.Port,
	}
}

// configurationOf builds the configuration to store. own is nil unless the cluster is a tenant.
func (b *Backups) configurationOf(v *clusterstate.View, own *kvdpb.Tenant) *kvdpb.ArchiveConfig {
	config := &kvdpb.ArchiveConfig{Settings: map[string]string{}, Limits: v.Limits()}
	config.IncludesTenants = own == nil && clusterstate.BackupTenants(v.Settings)
	if own != nil && own.State == kvdpb.Tenant_SERVING {
		config.Record = b.recordOf(own)
	}
	for _, s := range clusterstate.Settings(v.Settings) {
		if s.Set {
			config.Settings[s.Name] = s.Value
		}
	}
	holders := map[uint32]*kvdpb.Tenant{}
	for _, t := range v.Tenants() {
		holders[t.Port] = t
		if t.State == kvdpb.Tenant_SERVING {
			record := b.recordOf(t)
			record.BehindHostAuth = v.BehindHostAuth(t)
			config.Tenants = append(config.Tenants, record)
		}
	}
	for position := uint32(1); v.LastTenant() > 0 && position <= uint32(b.c.TenantPorts); position++ {
		if t := holders[position]; t == nil && v.TenantPortWasUsed(position) || t != nil && t.State != kvdpb.Tenant_SERVING {
			config.RetiredPorts = append(config.RetiredPorts, position)
		}
	}
	return config
}

// includedSettings returns the settings for this tenant's part of the host cluster's backup. It
// implements Included.Settings.
func (b *Backups) includedSettings() *kvdpb.ClusterSettings {
	return tenantBackupSettings(b.c.HostCluster.View().Settings, b.c.Tenant())
}

// tenantBackupSettings returns the settings with which the host cluster's backup stores a tenant's
// data. The result includes the encryption keys even after the backup target has been unset,
// because the keys are still needed to store the last pending changes.
func tenantBackupSettings(host *kvdpb.ClusterSettings, t *kvdpb.Tenant) *kvdpb.ClusterSettings {
	settings := &kvdpb.ClusterSettings{BackupEncryptTo: host.BackupEncryptTo, BackupKeepDays: host.BackupKeepDays, BackupFormat: host.BackupFormat}
	if !clusterstate.BackupTenants(host) || host.GetBackupTarget() == "" || t.State != kvdpb.Tenant_SERVING {
		return settings
	}
	if where, err := backuptarget.Parse(host.GetBackupTarget()); err == nil {
		settings.BackupTarget = new(archive.TenantTarget(where, t.Name, t.ClusterId).String())
	}
	return settings
}

// Enabled reports whether the tenant has its own backup or is part of its host cluster's.
func (b *Backups) Enabled() bool {
	return b.c.Placement.View().Settings.GetBackupTarget() != "" || b.includedSettings().GetBackupTarget() != ""
}

// recordIncluded implements Included.Record. The progress is part of the tenant's cluster state.
func (b *Backups) recordIncluded(ctx context.Context, progress *kvdpb.NoteBackup) (*kvdpb.NoteBackup, error) {
	noted, err := b.record(ctx, &kvdpb.NoteBackup{Included: progress})
	return cmp.Or(noted.Included, &kvdpb.NoteBackup{}), err
}

// hostIDTimeout limits how long hostBackupID waits.
const hostIDTimeout = 10 * time.Second

// hostBackupID implements Included.HostID. A new backup takes a moment to choose its ID, and that
// delay must not be reported as a failure.
func (b *Backups) hostBackupID(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, hostIDTimeout)
	defer cancel()
	for {
		host, own := b.c.HostCluster.Changed(), b.c.Placement.Changed()
		if id := b.c.HostCluster.View().BackupID(); id != 0 {
			return id, nil
		}
		if ctx.Err() != nil || b.includedSettings().GetBackupTarget() == "" {
			return 0, errors.New("the host cluster's backup has not started yet")
		}
		select {
		case <-host:
		case <-own:
		case <-ctx.Done():
		}
	}
}

// Report fills in the backup fields of a tenant member's report to the host cluster: whether this
// member writes a backup of the tenant, and any problem with that backup.
func (b *Backups) Report(report *kvdpb.SeatReport, brief bool) {
	first := b.Archiver.Describe()
	if !brief {
		report.Backup = first
	}
	for r := first; r != nil && report.BackupProblem == ""; r = r.AlsoIncluded {
		report.BackupWriting, report.BackupProblem = report.BackupWriting || r.Writing, r.Problem
		if r.BaseRevision == 0 && r.Error != "" {
			report.BackupProblem = r.Error
		}
		if behind := time.Duration(r.BehindSeconds) * time.Second; behind >= time.Minute {
			report.BackupProblem = fmt.Sprintf("nothing was stored for %s", behind)
			if r.Error != "" {
				report.BackupProblem += ": " + r.Error
			}
		}
	}
}
