package client

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	tenantclient "github.com/kvd-io/kvd/feature/tenant/client"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// The names of the cluster settings that configure the continuous backup.
const (
	targetSetting  = "backup-target"
	keepSetting    = "backup-keep-days"
	keysSetting    = "backup-encrypt-to"
	tenantsSetting = "backup-tenants"
)

// Settings are the cluster settings of the continuous backup.
type Settings struct {
	Target, Keys string
	Days         int
	// Tenants is set unless the operator has excluded the tenants.
	Tenants bool
}

// State holds the backup settings and the backup status that a running cluster reports.
type State struct {
	Settings
	// Members holds each member's status, which includes the report of its backup writer
	// (archiver).
	Members []*kvdpb.MemberStatus
	// Standby is set while the cluster is a standby whose backup is paused.
	Standby bool
	// IsTenant is set if the cluster is a tenant.
	IsTenant bool
	// offByDefault is set if the member runs a release that includes the tenants only if asked.
	offByDefault bool
}

// Paused describes the backup of a standby.
const Paused = "paused until the standby has completed its first copy or, with `kvctl migrate start`, until the cutover"

// ReadState reads the backup settings and the members' status from a cluster or a tenant.
func ReadState(ctx context.Context, conn tenantclient.Conn) (*State, error) {
	admin := kvdpb.NewShardAdminClient(conn)
	settings, err := admin.Settings(ctx, &kvdpb.SettingsRequest{})
	if err != nil {
		return nil, err
	}
	s := &State{}
	for _, one := range settings.Settings {
		switch one.Name {
		case targetSetting:
			s.Target = one.Value
		case keysSetting:
			s.Keys = one.Value
		case tenantsSetting:
			s.offByDefault = one.Value == "off" && !one.Set
			s.Tenants = one.Value == "on" || s.offByDefault
		case keepSetting:
			s.Days, _ = strconv.Atoi(one.Value)
		}
	}
	status, err := admin.Status(ctx, &kvdpb.StatusRequest{})
	s.Members, s.Standby = status.GetMembers(), status.GetStandbyFor() != "" && (status.Standby == nil || status.Standby.FirstCopy)
	s.IsTenant = status.GetTenant() != ""
	s.offByDefault = s.offByDefault && !s.IsTenant
	return s, err
}

func stateOf(ctx context.Context, f tenantclient.Fleet, tenant string) (s *State, err error) {
	err = f.In(ctx, tenant, func(ctx context.Context, conn tenantclient.Conn) error {
		s, err = ReadState(ctx, conn)
		return err
	})
	return s, err
}

// writer identifies the member that is writing a backup, with that member's report. The report is
// nil if no member is writing the backup.
type writer struct {
	*kvdpb.ArchiverReport
	member string
}

// unlisted reports whether the member has yet to list the storage, so that its report says nothing
// about the stored files.
func (w *writer) unlisted() bool { return w.GetLine() == "" }

// consider sets w to the given member if that member is writing the backup and lags less than w's
// current member. The parameter "included" selects the backup: true means a tenant's backup within
// its host cluster's backup, and false means the cluster's own backup.
func (w *writer) consider(member string, r *kvdpb.ArchiverReport, included bool) {
	for ; r != nil; r = r.AlsoIncluded {
		if r.Writing && r.Included == included && (w.ArchiverReport == nil || r.BehindSeconds < w.BehindSeconds) {
			*w = writer{r, member}
		}
	}
}

// writer returns the member that is writing the cluster's own backup. A tenant can also be backed
// up as part of its host cluster's backup. If included is true, writer returns the member that is
// writing that part instead.
func (s *State) writer(included bool) (w writer) {
	for _, m := range s.Members {
		w.consider(m.Name, m.Report.GetArchiver(), included)
	}
	return w
}

// includedTarget returns the URL at which this tenant is backed up as part of its host cluster's
// backup, or "" if it is not.
func (s *State) includedTarget() string {
	for _, m := range s.Members {
		for r := m.Report.GetArchiver(); r != nil; r = r.AlsoIncluded {
			if r.Included {
				return r.Target
			}
		}
	}
	return ""
}

// BackupID returns the id of the backup that the cluster writes, or 0 if that is unknown.
func (s *State) BackupID() uint64 { return IDOf(s.writer(false).GetLine()) }

func includedWriter(t *kvdpb.TenantStatus) (w writer) {
	for _, tenantMember := range t.GetSeats() {
		w.consider(tenantMember.HostName, tenantMember.Report.GetBackup(), true)
	}
	return w
}

// TenantProblem describes what is wrong with a tenant's part of its host cluster's backup, or
// returns "".
func TenantProblem(t *kvdpb.TenantStatus) string {
	switch w := includedWriter(t); {
	case w.ArchiverReport == nil:
		return "no member writes its backup"
	case w.Error != "":
		return w.Error
	case w.unlisted():
		return "its stored files have not been checked yet"
	case w.BaseRevision == 0:
		return "its first snapshot is not stored yet"
	default:
		return w.Problem
	}
}

// maxNamed limits the tenants that one message names.
const maxNamed = 10

// IncludeTenants is the advice for a continuous backup that omits tenants.
const IncludeTenants = "To include all tenants, run: kvctl cluster settings set " + tenantsSetting + " on"

// ServingTenants returns a cluster's tenants. It returns none for a tenant.
func ServingTenants(ctx context.Context, f tenantclient.Fleet) ([]*kvdpb.TenantStatus, error) {
	tenants, _, err := f.List(ctx)
	if err != nil && status.Code(err) != codes.Unimplemented {
		return nil, fmt.Errorf("cannot list the tenants: %w", err)
	}
	return tenants, nil
}

// TenantNames returns the sorted names of tenants.
func TenantNames(tenants []*kvdpb.TenantStatus) (names []string) {
	for _, t := range tenants {
		names = append(names, t.Tenant.Name)
	}
	slices.Sort(names)
	return names
}

// ExpectedTenants returns the tenants that the host cluster's backup must store. A tenant's backup
// is paused while the tenant is the standby of a migration.
func ExpectedTenants(ctx context.Context, f tenantclient.Fleet) ([]*kvdpb.TenantStatus, error) {
	tenants, err := ServingTenants(ctx, f)
	return slices.DeleteFunc(tenants, func(t *kvdpb.TenantStatus) bool {
		if includedWriter(t).ArchiverReport != nil {
			return false
		}
		s, err := stateOf(ctx, f, t.Tenant.Name)
		return err == nil && s.Standby
	}), err
}

// awaitTenants waits for up to startTimeout until the backup has a snapshot of every expected
// tenant, and returns those tenants.
func awaitTenants(ctx context.Context, f tenantclient.Fleet) ([]*kvdpb.TenantStatus, error) {
	for until := time.Now().Add(startTimeout); ; {
		tenants, err := ExpectedTenants(ctx, f)
		if err != nil || !slices.ContainsFunc(tenants, lacksSnapshot) || time.Now().After(until) {
			return tenants, err
		}
		if !timeutil.Sleep(ctx, time.Second) {
			return nil, ctx.Err()
		}
	}
}

func lacksSnapshot(t *kvdpb.TenantStatus) bool { return includedWriter(t).GetBaseRevision() == 0 }

// includesTenants reports whether the backup included the tenants when it stored config.
func includesTenants(config *kvdpb.ArchiveConfig) bool {
	return config.GetIncludesTenants() || config.GetSettings()[tenantsSetting] == "on"
}

// DescribeTenants returns a phrase such as "2 tenants (a, b)".
func DescribeTenants(names []string) string {
	switch n := len(names); {
	case n == 1:
		return "tenant " + names[0]
	case n > maxNamed:
		return fmt.Sprintf("%d tenants (%s and %d more)", n, strings.Join(names[:maxNamed], ", "), n-maxNamed)
	default:
		return fmt.Sprintf("%d tenants (%s)", n, strings.Join(names, ", "))
	}
}
