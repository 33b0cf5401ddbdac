package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/feature/archive"
	"github.com/kvd-io/kvd/feature/archive/store"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/feature/tenant/tenantspec"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// tenantPlan holds the changes that make one tenant in the cluster match its backup.
type tenantPlan struct {
	record *kvdpb.ArchiveTenant
	// unrecorded says why record is incomplete. The tenant is then neither created nor changed.
	unrecorded error
	// from is the tenant's backup, or nil if the backup has no files for the tenant. excluded is
	// set if the backup was not configured to include tenants.
	from     *Tenant
	excluded bool
	// named is set if the operator has selected this tenant with --only.
	named bool
	// existing is nil if the cluster has no tenant of this name.
	existing *kvdpb.TenantStatus
	// predecessor is the backup of the earlier tenant with the same name, if an interrupted rebuild
	// restored the existing tenant from that backup. Otherwise it is nil.
	predecessor *Tenant
	// changed says how the data of the existing tenant has changed since it was restored, or is
	// empty.
	changed string

	step   *tenantclient.Step
	wanted archive.Wanted
	// bump is the amount by which the restore raises the tenant's revision, or 0 if the tenant's
	// data is not to be restored.
	bump   uint64
	config *kvdpb.ArchiveConfig
	backup *kvdpb.BackupChangeRequest

	urls, warnings []string
}

// changes returns descriptions of the planned changes to the tenant's definition, settings, rate
// limits and own backup. It does not cover the tenant's data.
func (p *tenantPlan) changes() (all []string) {
	for _, d := range p.step.Differences {
		all = append(all, d.Field+": "+strings.TrimPrefix(d.From+" -> "+d.To, " -> "))
	}
	all = append(all, describeConfig(p.config)...)
	if p.backup != nil {
		all = append(all, "its own backup to "+p.backup.Target)
	}
	return all
}

func (p *tenantPlan) pending() bool { return p.step.Error != "" || p.bump > 0 || len(p.changes()) > 0 }

func (p *tenantPlan) warn(text string) {
	for line := range strings.Lines(text) {
		p.warnings = append(p.warnings, strings.TrimSpace(line))
	}
}

// planTenants computes the provisioning step for each tenant in all. If a tenant cannot be
// restored, its step has an Error.
func (r *Rebuild) planTenants(ctx context.Context, all []*tenantPlan) error {
	serving, _, err := r.Fleet.List(ctx)
	if err != nil {
		return err
	}
	var current tenantclient.Current
	existing, plans := map[string]*kvdpb.TenantStatus{}, map[string]*tenantPlan{}
	// Tenant definitions use port numbers, but only a port's position in the port range is the same
	// on all members. Find the first port of this member's range, to convert positions to numbers.
	firstPort := uint32(0)
	for _, s := range serving {
		existing[s.Tenant.Name], current.Tenants = s, append(current.Tenants, tenantspec.FromStatus(s))
		if s.PortNumber != 0 {
			firstPort = s.PortNumber - s.Tenant.Port + 1
		}
	}
	var names []string
	var wanted []*tenantspec.Tenant
	for _, p := range all {
		t := p.record
		s := &kvdpb.TenantStatus{
			Tenant: &kvdpb.Tenant{Name: t.Name, Port: t.PortPosition, ClientCa: t.ClientCa, Open: t.Open, Limits: t.Limits}, PortNumber: t.Port,
		}
		if t.PortPosition != 0 && firstPort != 0 {
			s.PortNumber = firstPort + t.PortPosition - 1
		}
		p.existing, p.step = existing[t.Name], &tenantclient.Step{Action: tenantclient.Change, Name: t.Name}
		plans[t.Name], names, wanted = p, append(names, t.Name), append(wanted, tenantspec.FromStatus(s))
	}
	steps, _ := tenantclient.Plan(current, wanted, false) // each failed step carries its own error
	for _, step := range steps {
		plans[step.Name].step = step
		if step.Change.Record.GetPort() {
			step.Change.Record.PortNumber, step.Change.Record.PortPosition = nil, plans[step.Name].record.PortPosition
		}
	}
	for name, err := range tenantclient.Each(names, func(name string) error { return r.planTenant(ctx, plans[name]) }) {
		plans[name].step.Error = err.Error()
	}
	return ctx.Err()
}

// checkHostAuth refuses to create a tenant that the host cluster's authentication had protected, if
// this host cluster has none.
func (r *Rebuild) checkHostAuth(ctx context.Context, p *tenantPlan) error {
	if p.existing != nil || !p.record.BehindHostAuth {
		return nil
	}
	return r.Fleet.In(ctx, "", func(ctx context.Context, conn tenantclient.Conn) error {
		auth, err := etcdserverpb.NewAuthClient(conn).AuthStatus(ctx, &etcdserverpb.AuthStatusRequest{})
		if err == nil && !auth.Enabled {
			return errors.New("its host cluster had authentication, but this one has none, so any client could read it: " +
				"restore the host cluster first, or run kvctl auth enable. To restore it unprotected, use backup restore --tenant and tenant create --from")
		}
		return err
	})
}

// planTenant compares one tenant's data, settings and rate limits with its backup, and records the
// necessary changes in p.
func (r *Rebuild) planTenant(ctx context.Context, p *tenantPlan) error {
	if p.unrecorded != nil {
		return p.unrecorded
	}
	if err := r.checkHostAuth(ctx, p); err != nil {
		return err
	}
	name := p.record.Name
	config, err := r.readTenant(ctx, p)
	if err != nil {
		if p.existing == nil || p.named || ctx.Err() != nil || !p.existing.Tenant.Restored && !p.excluded || !p.unrestorable(err) {
			return err
		}
		// The backup cannot restore this tenant, but the operator has already brought it back in
		// another way, so only warn.
		p.warn(fmt.Sprintf("its data was not compared with the backup: %v", err))
		return nil
	}
	if config, err = r.completeConfig(ctx, p, config); err != nil {
		return err
	}
	var current *kvdpb.ArchiveConfig
	if p.existing == nil {
		p.bump = uint64(backup.BumpFor(p.wanted.Revision))
	} else if current, err = r.compareTenant(ctx, p); err != nil {
		return err
	}
	config = cmp.Or(config, current, &kvdpb.ArchiveConfig{})
	if p.backup, err = r.ownBackup(ctx, p, current, config); err != nil {
		return err
	}
	if p.bump > 0 {
		current = nil
		p.step.Restore = func(ctx context.Context, s *kvdpb.TenantSettings) (resp *kvdpb.TenantResponse, err error) {
			err = r.withSnapshot(ctx, p, func(file string, done archive.Restored) error {
				resp, err = r.upload(ctx, p, s, file, done)
				return err
			})
			return resp, err
		}
	}
	p.config = missingConfig(current, config)
	p.step.Finish = func(ctx context.Context) error {
		err := applyConfig(ctx, r.Fleet, name, p.config)
		if err == nil && p.backup != nil {
			err = changeBackup(ctx, r.Fleet, name, p.backup, r.Say)
		}
		if err != nil {
			return fmt.Errorf("it has its data, but not all of its settings: %w", err)
		}
		return nil
	}
	return nil
}

// unrestorable reports whether an error from readTenant is permanent, because the tenant's backup
// is corrupt or lacks the requested state. Other errors are storage failures, after which a retry
// may succeed.
func (p *tenantPlan) unrestorable(err error) bool {
	return p.wanted.Catalog == nil && !storageFailed(err) || errors.Is(err, archive.ErrCorrupt) || errors.Is(err, store.ErrMissing)
}

// storageFailed reports whether the storage did not return a file.
func storageFailed(err error) bool {
	return errors.As(err, &readError{}) || errors.As(err, new(*os.PathError)) || store.IsOutage(err)
}

// ownBackup returns the request that starts the tenant's own continuous backup, or nil if none is
// needed. That backup is separate from the host cluster's. If it is already running, it keeps its
// settings. current is the existing tenant's configuration, or nil if the tenant does not exist.
func (r *Rebuild) ownBackup(ctx context.Context, p *tenantPlan, current, config *kvdpb.ArchiveConfig) (*kvdpb.BackupChangeRequest, error) {
	switch running := current.GetSettings()[targetSetting] != ""; {
	case r.NoBackup, running && p.bump == 0, !running && config.Settings[targetSetting] == "":
		return nil, nil
	case running:
		req := backupOf(current)
		req.SkipCheck = true
		return req, nil
	}
	newest, err := r.newestConfig(ctx, &cmp.Or(p.predecessor, p.from).Backup, config)
	if err != nil {
		return nil, err
	}
	if r.At.IsZero() {
		return r.resumed(config, newest, ""), nil
	}
	// A later restore may have replaced this tenant with a new tenant of the same name. The new
	// tenant continued the same backup, and may have changed its encryption keys. Use the new
	// tenant's backup settings, so that the old keys are not used again.
	namesakes, err := r.from.Tenants(ctx, p.record.Name)
	if err != nil {
		return nil, err
	}
	for _, t := range slices.Backward(namesakes) {
		if t.is(p.record) || !t.End().After(p.from.End()) {
			continue
		}
		later, err := r.newestConfig(ctx, &t.Backup, config)
		if errors.Is(err, archive.ErrNoConfig) && !slices.ContainsFunc(t.Timelines, func(c *archive.Catalog) bool { return len(c.Logs) > 0 }) {
			continue // this tenant's backup ended before its first log file
		}
		if err != nil {
			return nil, err
		}
		if later.Settings[targetSetting] == newest.Settings[targetSetting] {
			newest = later
		}
	}
	return r.resumed(config, newest, ""), nil
}

// readTenant resolves the restore point in a tenant's backup, and returns the tenant's
// configuration at that point. It returns nil if the backup has no configuration and the operator
// has accepted that loss.
func (r *Rebuild) readTenant(ctx context.Context, p *tenantPlan) (config *kvdpb.ArchiveConfig, err error) {
	if p.from == nil {
		return nil, errNotIncluded
	}
	if err := p.from.unambiguous(); err != nil {
		return nil, err
	}
	var warning string
	if p.wanted, warning, err = p.from.Resolve(ctx, archive.Point{Time: r.At}); err != nil {
		if p.named {
			return nil, fmt.Errorf("%w. For a time before the host cluster was restored, add --timeline; "+
				"kvctl backup list shows the choices", err)
		}
		return nil, fmt.Errorf("%w. To restore another state of this tenant, use --only %s", err, p.record.Name)
	}
	p.warn(warning)
	if r.At.IsZero() && !p.named && r.from.End().Sub(p.from.End()) > idleGrace {
		p.warn("its backup ends before that of the host cluster, so later changes are lost")
	}
	if config, err = archive.ReadConfig(ctx, p.wanted); config.GetUncertain() {
		p.warn(uncertainConfig)
	}
	if errors.Is(err, archive.ErrNoConfig) {
		if err := p.from.Tolerate(err); err != nil {
			return nil, err
		}
		p.warn("the backup has no record of its settings, rate limits and own backup, so they are not restored; check them")
		return nil, nil
	}
	return config, err
}

// withSnapshot writes the tenant's state at the restore point to a temporary snapshot file, and
// passes that file to the callback use. The file has no history, which the restore's revision bump
// would discard anyway.
func (r *Rebuild) withSnapshot(ctx context.Context, p *tenantPlan, use func(file string, done archive.Restored) error) error {
	dir, err := os.MkdirTemp(r.TempDir, "kvctl-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "tenant.db")
	wanted := p.wanted
	wanted.CompactAt = wanted.Revision
	done, err := archive.Restore(ctx, archive.Restoring{Wanted: wanted, Output: file})
	if err != nil {
		return err
	}
	return use(file, done)
}

func (r *Rebuild) upload(ctx context.Context, p *tenantPlan, s *kvdpb.TenantSettings, file string, done archive.Restored) (*kvdpb.TenantResponse, error) {
	p.warn(done.Warnings)
	// The cluster would reject a snapshot that exceeds the tenant's quota. In that case, raise the
	// quota for the upload and set the original quota afterward.
	quota := p.record.Limits.GetBytes()
	lifted := quota != 0 && uint64(done.Bytes) > quota
	s = proto.CloneOf(cmp.Or(s, &kvdpb.TenantSettings{}))
	if lifted {
		s.Bytes = new(uint64(done.Bytes))
	}
	req := &kvdpb.TenantRestoreRequest{Name: p.record.Name, Settings: s, Replace: p.existing != nil, BumpRevision: p.bump}
	resp, err := tenantclient.Upload(ctx, r.Fleet.Admin(), req, file, filepath.Dir(file))
	p.urls = resp.GetTenant().GetClientUrls()
	if err != nil || !lifted {
		return resp, err
	}
	return resp, r.Fleet.In(ctx, "", func(ctx context.Context, _ tenantclient.Conn) error {
		_, err := r.Fleet.Admin().Change(ctx, &kvdpb.TenantChangeRequest{Name: p.record.Name, Settings: &kvdpb.TenantSettings{Bytes: &quota}})
		return err
	})
}

func (r *Rebuild) applyTenants(ctx context.Context, all []*tenantPlan) error {
	var steps []*tenantclient.Step
	plans, failed := map[*tenantclient.Step]*tenantPlan{}, 0
	for _, p := range all {
		steps, plans[p.step] = append(steps, p.step), p
	}
	report := func(step *tenantclient.Step) {
		if p := plans[step]; step.Error == "" && p.named && p.changed != "" {
			step.Error = r.describeChanged(p)
		}
		r.Say("Tenant %s: %s", step.Name, r.describe(plans[step]))
		if step.Error != "" {
			failed++
		}
		if r.Applied != nil {
			r.Applied(step)
		}
	}
	if r.DryRun {
		for _, step := range steps {
			report(step)
		}
	} else {
		r.Fleet.Apply(ctx, steps, report)
	}
	if failed > 0 {
		return fmt.Errorf("%d of %d tenants failed", failed, len(all))
	}
	return nil
}

// describeChanged returns the error message for a tenant whose settings were handled successfully,
// but whose data has changed since it was restored.
func (r *Rebuild) describeChanged(p *tenantPlan) string {
	settings := "Its settings match the backup"
	if changes := strings.Join(p.changes(), "; "); changes != "" && r.DryRun {
		settings = "Its settings would be changed (" + changes + ")"
	} else if changes != "" {
		settings = "Its settings now match the backup (" + changes + ")"
	}
	return fmt.Sprintf("%s. %s. To keep its present data, do nothing more. To go back to the backup's data, add --replace", p.changed, settings)
}

func (r *Rebuild) describe(p *tenantPlan) (result string) {
	done, changes := "", strings.Join(p.changes(), "; ")
	if r.DryRun {
		done = "would be "
	}
	switch {
	case p.step.Error != "":
		return "FAILED: " + strings.ReplaceAll(p.step.Error, "\n", " ")
	case p.bump > 0:
		result = fmt.Sprintf("%srestored from revision %d", done, p.wanted.Revision)
		if r.At.IsZero() {
			result += ", last backed up at " + p.from.End().Local().Format(timeFormat)
		}
		if len(p.urls) > 0 {
			result += "; it serves at " + strings.Join(p.urls, ",")
		}
		if p.existing != nil {
			result += "; it replaces the existing tenant, which can be undeleted for seven days"
		}
		if changes != "" && (r.DryRun || p.existing != nil) {
			result += " (" + changes + ")"
		}
	case changes != "":
		result = fmt.Sprintf("already exists, %schanged (%s)", done, changes)
	default:
		result = "already exists, skipped"
	}
	for _, warning := range p.warnings {
		result += ". Warning: " + warning
	}
	return result
}
