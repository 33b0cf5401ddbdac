package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/feature/archive"
	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// Verifier reads whole backups, and checks that every point in time can be restored.
type Verifier struct {
	TempDir string
	Say     Printer
	// Verified prints the result for one timeline.
	Verified func(*archive.Verified)
	// SkipTenants verifies only the cluster's own data.
	SkipTenants bool
}

// live holds the backup status that the running cluster and its tenants reported before the
// backup's files were listed. It is empty if no running cluster is compared.
type live struct {
	fleet   tenantclient.Fleet
	host    writer
	tenants []*kvdpb.TenantStatus
	// paused is set if the cluster is a standby, whose data is not that of its backup.
	paused bool
	// excluded is set if the operator has excluded the tenants from the backup.
	excluded bool
}

// Backup verifies a backup with all its present and former tenants.
func (v Verifier) Backup(ctx context.Context, b *Backup) error { return v.all(ctx, b, &live{}) }

// Live verifies the backup that a running cluster is writing. It also compares the backup's last
// revision with the live data of the cluster and of each tenant. The function open must open the
// backup with the given ID at the given URL.
func (v Verifier) Live(ctx context.Context, f tenantclient.Fleet, open func(url string, id uint64) (*Backup, error)) error {
	s, err := stateOf(ctx, f, "")
	if err != nil {
		return err
	}
	url := cmp.Or(s.Target, s.includedTarget())
	now := &live{fleet: f, host: s.writer(s.Target == ""), paused: s.Standby, excluded: !s.Tenants}
	if url == "" {
		return errors.New("the cluster has no continuous backup: give the URL of the backup to verify")
	}
	switch {
	case v.SkipTenants:
	case now.excluded:
		now.tenants, err = ServingTenants(ctx, f)
	default:
		now.tenants, err = awaitTenants(ctx, f)
	}
	if err != nil {
		return err
	}
	b, err := open(url, IDOf(now.host.GetLine())) // select the backup by ID, because other clusters may share the target
	if err != nil {
		return err
	}
	if line := now.host.GetLine(); b.chosen && line != "" && b.Timelines[0].Timeline.String() != line {
		now = &live{}
	}
	return v.all(ctx, b, now)
}

func (v Verifier) all(ctx context.Context, b *Backup, now *live) error {
	end, err := v.timelines(ctx, b, now.host.GetLine())
	if now.paused {
		v.Say("Warning: the backup is %s. It ends at %s.", Paused, b.End().Local().Format(timeFormat))
	} else if end != nil && now.fleet.Host != nil {
		err = errors.Join(err, v.compare(ctx, now.fleet, "", now.host, end))
	}
	if len(b.conflict) > 0 || v.SkipTenants {
		return err // which tenants to expect depends on the timeline
	}
	tenants, unlisted := b.Tenants(ctx, "")
	config, unread := b.configAt(ctx, time.Time{})
	if errors.Is(unread, archive.ErrNoConfig) || err != nil {
		unread = nil // the configuration is optional, or its corrupt file is already reported in err
	}
	failures := []error{err, unlisted, unread}
	var expected []*kvdpb.ArchiveTenant
	writers := map[tenantID]writer{}
	for _, t := range now.tenants {
		expected = append(expected, &kvdpb.ArchiveTenant{Name: t.Tenant.Name, ClusterId: t.Tenant.ClusterId})
		writers[tenantID{t.Tenant.Name, t.Tenant.ClusterId}] = includedWriter(t)
	}
	for _, e := range b.roster(ctx, config, tenants, time.Time{}) {
		if e.err != nil {
			failures = append(failures, fmt.Errorf("tenant %s cannot be rebuilt: %w", e.Name, e.err))
		}
		if now.fleet.Host == nil { // a running cluster has a more recent list
			expected = append(expected, e.ArchiveTenant)
		}
	}
	if now.excluded || now.fleet.Host == nil && config.GetSettings()[tenantsSetting] == "off" {
		v.sayExcluded(expected)
		expected = nil
	}
	for _, record := range expected {
		v.Say("Tenant %s:", record.Name)
		if err := v.present(ctx, b, findTenant(tenants, record), now.fleet, writers[tenantID{record.Name, record.ClusterId}]); err != nil {
			failures = append(failures, fmt.Errorf("tenant %s: %w", record.Name, err))
		}
	}
	for _, t := range tenants {
		if !slices.ContainsFunc(expected, t.is) && len(t.Windows()) > 0 {
			v.Say("Tenant %s until %s:", t.Name, t.End().Local().Format(timeFormat))
			if _, err := v.timelines(ctx, &t.Backup, ""); err != nil {
				failures = append(failures, fmt.Errorf("tenant %s in %s: %w", t.Name, t.Where, err))
			}
		}
	}
	return cmp.Or(ctx.Err(), errors.Join(failures...))
}

func (v Verifier) sayExcluded(tenants []*kvdpb.ArchiveTenant) {
	var names []string
	for _, t := range tenants {
		names = append(names, t.Name)
	}
	if len(names) > 0 {
		slices.Sort(names)
		v.Say("The backup does not include %s, because %s is set to off.", DescribeTenants(names), tenantsSetting)
	}
}

// present verifies the backup of a tenant that still exists. t is nil if the backup has no files
// for the tenant.
func (v Verifier) present(ctx context.Context, host *Backup, t *Tenant, f tenantclient.Fleet, w writer) error {
	if t == nil {
		return fmt.Errorf("%w. To verify only the host cluster, add --tenants=false", errNotIncluded)
	}
	end, err := v.timelines(ctx, &t.Backup, w.GetLine())
	if host.End().Sub(t.End()) > 2*idleGrace {
		v.Say("Warning: its backup ends at %s, but that of the host cluster at %s.",
			t.End().Local().Format(timeFormat), host.End().Local().Format(timeFormat))
	}
	if end != nil && f.Host != nil {
		err = errors.Join(err, v.compare(ctx, f, t.Name, w, end))
	}
	return err
}

// timelines verifies every timeline of b. It returns the result for the timeline named current, or
// for the newest timeline if none has that name. The result is nil if that timeline failed
// verification.
func (v Verifier) timelines(ctx context.Context, b *Backup, current string) (end *archive.Verified, _ error) {
	failures := []error{b.unambiguous()}
	if found := b.tree.Conflict(); b.chosen && len(found) > 0 {
		v.Say("Warning: %v (%s), so a restore needs --timeline.", ErrConflict, archive.TimelineNames(found))
	}
	for i, c := range b.Timelines {
		if len(b.Timelines) > 1 {
			v.Say("Timeline %s:", c.Timeline)
		}
		if id := archive.WriterOf(c).Incarnation; id != 0 && len(b.Timelines) > 1 {
			v.Say("Written by incarnation %016x.", id)
		}
		if i > 0 && len(c.Bases) == 0 {
			v.Say("It ended before its first snapshot was stored.")
			continue
		}
		result, err := archive.Verify(ctx, b.Place, c, v.TempDir)
		if i == 0 || c.Timeline.String() == current {
			end = &result
			if err != nil {
				end = nil
			}
		}
		failures = append(failures, err)
		if err == nil {
			v.Verified(&result)
		}
		for _, gap := range result.Gaps {
			_, err := c.Chain(gap.From, gap.To)
			failures = append(failures, err)
		}
	}
	return end, errors.Join(failures...)
}

// compare checks that the verified backup reaches the last revision that its writer reports as
// stored. It then compares the backup's hash with that of the live cluster or tenant at the
// backup's last revision.
func (v Verifier) compare(ctx context.Context, f tenantclient.Fleet, tenant string, w writer, end *archive.Verified) error {
	if end.To < w.GetRevision() {
		return fmt.Errorf("revisions %d to %d are missing in the backup, although %s has stored them", end.To+1, w.Revision, w.member)
	}
	var sum uint32
	compacted := false
	err := f.In(ctx, tenant, func(ctx context.Context, conn tenantclient.Conn) error {
		resp, err := etcdserverpb.NewMaintenanceClient(conn).HashKV(ctx, &etcdserverpb.HashKVRequest{Revision: end.To})
		if sum, compacted = resp.GetHash(), errors.Is(rpctypes.Error(err), rpctypes.ErrCompacted); compacted {
			return nil
		}
		return err
	})
	if sum == router.EmptySum {
		sum = 0
	}
	switch {
	case err != nil && tenant != "":
		v.Say("Warning: the backup is intact, but it could not be compared with the tenant: %v", err)
	case err != nil:
		return fmt.Errorf("the backup is intact, but it could not be compared with the cluster at revision %d: %w", end.To, err)
	case compacted:
		v.Say("Not compared with the live cluster, which has compacted revision %d.", end.To)
	case sum != end.Sum:
		return fmt.Errorf("the backup differs from the cluster at revision %d: its hash is %08x, and the cluster's is %08x", end.To, end.Sum, sum)
	default:
		v.Say("The cluster has the same state at revision %d.", end.To)
	}
	return nil
}
