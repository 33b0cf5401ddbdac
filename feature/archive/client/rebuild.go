package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/feature/archive"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Rebuild restores a cluster's settings, rate limits and tenants from a continuous backup.
type Rebuild struct {
	Fleet tenantclient.Fleet
	// Name identifies the cluster in the commands that messages suggest.
	Name textutil.CommandTarget
	// Open opens the backup to restore from. own is the ID of the backup that the cluster is
	// currently writing, or 0 if there is none.
	Open func(own uint64) (*Backup, error)
	// At is the point in time to restore, or zero for the newest state.
	At time.Time
	// Only, if not empty, names the tenants to restore, and nothing else is changed. Except names
	// tenants to skip.
	Only, Except []string
	// Replace allows replacing existing tenants whose data differs from the backup.
	Replace, DryRun bool
	// NoBackup prevents the rebuild from restarting any continuous backup. Target and Keys, if set,
	// override the URL and the encryption keys of the cluster's restarted backup.
	NoBackup bool
	Target   string
	Keys     *string
	TempDir  string
	Say      Printer
	// Applied, if not nil, is called after each tenant's step, which holds the cluster's warnings.
	Applied func(*tenantclient.Step)

	from *Backup
}

// Run executes the rebuild. It returns nil only if the settings and tenants match the backup
// afterward. A dry run returns nil only if they would match.
//
// There is one exception: clients may have written to a tenant since an earlier run restored it.
// Run only prints a warning for such a tenant, unless the field Only is set.
func (r *Rebuild) Run(ctx context.Context) error {
	now, err := stateOf(ctx, r.Fleet, "")
	if err != nil {
		return err
	}
	if r.from, err = r.Open(now.BackupID()); err != nil {
		return err
	}
	if err := r.from.unambiguous(); err != nil {
		return fmt.Errorf("nothing was changed: %w", err)
	}
	if len(r.Only) > 0 {
		return r.runOnly(ctx)
	}
	inService := fmt.Errorf("nothing was changed: this cluster has a continuous backup to %s, so it is not a newly restored one. "+
		"To restore single tenants, use --only", now.Target)
	if now.Target != "" && now.BackupID() == r.from.ID() {
		return inService
	}
	p, err := r.plan(ctx)
	switch {
	case err != nil:
		return err
	case now.Target == "":
		return r.apply(ctx, p)
	case len(describeConfig(p.config)) > 0 || slices.ContainsFunc(p.tenants, (*tenantPlan).pending):
		return inService
	case p.backup.GetTarget() != now.Target || p.backup.GetEncryptTo() != now.Keys:
		return fmt.Errorf("%w. To change the backup's target or keys, use %s", inService, r.Name.Command("backup start"))
	}
	for _, t := range p.tenants {
		if len(t.warnings) > 0 {
			r.Say("Tenant %s: %s", t.record.Name, r.describe(t))
		}
	}
	r.Say("Nothing to do: the settings and tenants match the backup, apart from any warnings above. "+
		"The cluster has a continuous backup to %s.", now.Target)
	return nil
}

// plan lists the changes that make a cluster match its backup.
type plan struct {
	config  *kvdpb.ArchiveConfig
	tenants []*tenantPlan
	// retired lists the ports of former tenants, which must not be assigned to new tenants. Each
	// entry is a position in the tenant port range, not a port number.
	retired []uint32
	// backup is the request that restarts the cluster's continuous backup, or nil if none is to be
	// started.
	backup *kvdpb.BackupChangeRequest
}

func (r *Rebuild) plan(ctx context.Context) (*plan, error) {
	wanted, err := r.from.Resolve(ctx, archive.Point{Time: r.At})
	if err != nil {
		return nil, err
	}
	config, err := archive.ReadConfig(ctx, wanted)
	if errors.Is(err, archive.ErrNoConfig) {
		return nil, fmt.Errorf("nothing was changed: %w. Releases below level 5 record none: apply the settings yourself, "+
			"and run %s", err, r.Name.Command("backup start"))
	}
	if err != nil {
		return nil, err
	}
	if config.Uncertain {
		r.Say("Warning: %s", uncertainConfig)
	}
	current, err := readConfig(ctx, r.Fleet, "")
	if err == nil {
		err = r.checkHostKeys(ctx, wanted.Revision)
	}
	if err != nil {
		return nil, err
	}
	newest, unread := r.newestConfig(ctx, r.from, config)
	if unread != nil && !r.NoBackup && r.Keys == nil {
		return nil, fmt.Errorf("nothing was changed: %w. Add the newest --identity, choose the keys with --encrypt-to, or use --no-backup", unread)
	}
	p := &plan{config: missingConfig(current, config), backup: r.resumed(config, newest, r.Target)}
	if p.backup != nil {
		p.backup.EncryptTo = cmp.Or(r.Keys, p.backup.EncryptTo)
	}
	stored, err := r.from.Tenants(ctx, "")
	if err != nil {
		return nil, err
	}
	roster := r.from.roster(ctx, config, stored, r.At)
	for _, name := range r.Except {
		if recordNamed(config, name) == nil && !slices.ContainsFunc(roster, func(e rosterEntry) bool { return e.Name == name }) {
			return nil, fmt.Errorf("nothing was changed: --except names %q, but the backup has no such tenant at that time", name)
		}
	}
	if r.At.IsZero() && slices.ContainsFunc(stored, func(t *Tenant) bool { return t.outlastsHost() && t.End().Sub(r.from.End()) > idleGrace }) {
		r.Say("Warning: the host cluster's backup ends at %s, before those of its tenants. Tenants that were deleted since may come back.",
			r.from.End().Local().Format(timeFormat))
	}
	p.retired = r.retiredPorts(ctx, config, newest, stored)
	if len(roster) == 0 {
		return p, nil
	}
	for _, e := range roster {
		if e.PortPosition != 0 && !slices.Contains(p.retired, e.PortPosition) {
			p.retired = append(p.retired, e.PortPosition)
		}
		if !slices.Contains(r.Except, e.Name) {
			p.tenants = append(p.tenants, &tenantPlan{
				record: e.ArchiveTenant, unrecorded: e.err, from: findTenant(stored, e.ArchiveTenant), excluded: !includesTenants(config),
			})
		}
	}
	return p, r.planTenants(ctx, p.tenants)
}

// checkHostKeys prints a warning if the host cluster's revision is below the backup's, which means
// that its keys were not restored. A rebuild does not restore those keys itself. This is not an
// error, because some operators want only the tenants back.
func (r *Rebuild) checkHostKeys(ctx context.Context, wanted int64) error {
	return r.Fleet.In(ctx, "", func(ctx context.Context, conn tenantclient.Conn) error {
		resp, err := etcdserverpb.NewKVClient(conn).Range(ctx, &etcdserverpb.RangeRequest{Key: []byte{0}, CountOnly: true})
		if have := resp.GetHeader().GetRevision(); err == nil && have < wanted {
			r.Say("Warning: the host cluster is at revision %d, but the backup has revision %d. Its own keys, users and leases are not "+
				"restored. To get them, create the cluster with kvctl backup restore and snapshot restore.", have, wanted)
		}
		return err
	})
}

const uncertainConfig = "settings or tenants may have changed near that time, but the backup does not record when; " +
	"check them, because the nearest record is used"

// newestConfig returns the last configuration that backup b recorded. If that cannot be read, it
// returns config together with the error.
func (r *Rebuild) newestConfig(ctx context.Context, b *Backup, config *kvdpb.ArchiveConfig) (*kvdpb.ArchiveConfig, error) {
	all := *b
	all.LostState = nil // fail if a file is lost, because that file may record that an encryption key was retired
	var err error
	if all.Timelines, err = b.withSuccessors(); err == nil { // a later timeline may have replaced the keys
		var newest *kvdpb.ArchiveConfig
		if newest, err = all.configAt(ctx, time.Time{}); err == nil {
			err = b.checkInherited(ctx, all.Timelines, newest)
		}
		if err == nil {
			return newest, nil
		}
	}
	return config, fmt.Errorf("cannot tell which encryption keys the backup had last: %w", err)
}

// resumed returns the request that restarts the continuous backup, or nil if none is to be started.
// The request uses the newest recorded backup settings, even when an earlier time is restored. The
// older settings may name encryption keys that must no longer be used.
func (r *Rebuild) resumed(config, newest *kvdpb.ArchiveConfig, target string) *kvdpb.BackupChangeRequest {
	req := backupOf(newest)
	if r.NoBackup || target == "" && config.Settings[targetSetting] == "" {
		return nil
	}
	req.Target = cmp.Or(target, req.Target, config.Settings[targetSetting])
	return req
}

// retiredPorts returns all ports that tenants have ever used, as positions in the tenant port
// range. No new tenant may get one of these ports. The result includes the ports of tenants that
// were created after the restore point, because their clients may still connect.
//
// Backups of older releases do not list these ports. For those, the ports are taken from the
// tenants that have backup files.
func (r *Rebuild) retiredPorts(ctx context.Context, config, newest *kvdpb.ArchiveConfig, stored []*Tenant) []uint32 {
	all, records := slices.Concat(config.RetiredPorts, newest.RetiredPorts), slices.Concat(config.Tenants, newest.Tenants)
	for _, t := range stored {
		// Skip tenants whose port is already known. Also skip a tenant that was created after the
		// host cluster's last backup file, because the backup has no record of its port.
		if len(newest.RetiredPorts) > 0 || slices.ContainsFunc(records, t.is) || t.begin().After(r.from.End()) {
			continue
		}
		if record, err := t.record(ctx, time.Time{}); err == nil {
			records = append(records, record)
		} else {
			r.Say("Warning: the port of the former tenant %s, if it had one, may be assigned to a new tenant: %v", t.Name, err)
		}
	}
	for _, t := range records {
		all = append(all, t.PortPosition)
	}
	slices.Sort(all)
	return slices.DeleteFunc(slices.Compact(all), func(position uint32) bool { return position == 0 })
}

func (r *Rebuild) apply(ctx context.Context, p *plan) error {
	var failures []error
	if r.DryRun {
		r.Say("Cluster: %s", cmp.Or(strings.Join(describeConfig(p.config), "; "), "the settings and rate limits match"))
	} else if err := applyConfig(ctx, r.Fleet, "", p.config); err != nil {
		failures = append(failures, err)
	} else {
		r.Say("Applied the cluster settings and rate limits.")
	}
	failures = append(failures, r.applyTenants(ctx, p.tenants), r.retire(ctx, p.retired))
	if err := errors.Join(failures...); err != nil {
		return fmt.Errorf("%w\nThe backup was not restarted. Fix the cause or leave tenants out with --except, and run this command again", err)
	}
	encryption := "without encryption"
	if keys := p.backup.GetEncryptTo(); keys != "" {
		encryption = "encrypted to " + keys
	}
	switch {
	case r.DryRun:
		if p.backup != nil {
			r.Say("The continuous backup would go to %s, %s.", p.backup.Target, encryption)
		}
		r.Say("Dry run: nothing was changed.")
	case p.backup == nil:
		r.Say("This cluster has no continuous backup.")
	default:
		if err := changeBackup(ctx, r.Fleet, "", p.backup, r.Say); err != nil {
			return fmt.Errorf("the cluster is complete, but the backup to %s may not have restarted: %w\n"+
				"Run this command again, with --backup-to for another target", p.backup.Target, err)
		}
		r.Say("The continuous backup to %s is restarting in a new timeline. Check it with: %s", p.backup.Target, r.Name.Command("backup status"))
		r.Say("It is written %s.", encryption)
	}
	return nil
}

func (r *Rebuild) retire(ctx context.Context, positions []uint32) error {
	if len(positions) == 0 || r.DryRun {
		return nil
	}
	err := r.Fleet.In(ctx, "", func(ctx context.Context, _ tenantclient.Conn) error {
		_, err := r.Fleet.Admin().RetirePorts(ctx, &kvdpb.TenantRetirePortsRequest{Positions: positions})
		return err
	})
	if err != nil {
		return fmt.Errorf("cannot reserve the ports of former tenants: %w", err)
	}
	return nil
}

func (r *Rebuild) runOnly(ctx context.Context) error {
	var tenants []*tenantPlan
	for _, name := range slices.Compact(slices.Sorted(slices.Values(r.Only))) {
		t, err := r.from.Named(ctx, name, r.At)
		if err == nil && t == nil {
			err = errNotIncluded
		}
		p := &tenantPlan{from: t, named: true}
		if err == nil {
			p.record, err = r.recordOf(ctx, t)
		}
		if err != nil {
			return fmt.Errorf("nothing was changed: tenant %s: %w", name, err)
		}
		tenants = append(tenants, p)
	}
	if err := r.planTenants(ctx, tenants); err != nil {
		return err
	}
	err := r.applyTenants(ctx, tenants)
	if r.DryRun {
		r.Say("Dry run: nothing was changed.")
	}
	return err
}
