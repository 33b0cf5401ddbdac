package recovery

import (
	"context"
	"strconv"

	"github.com/kvd-io/kvd/internal/procedure/provision"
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
	Tenants      bool
}

// State is what a running cluster reports about its backup.
type State struct {
	Settings
	// Members have the reports of their archivers.
	Members []*kvdpb.MemberStatus
}

// ReadState queries a cluster or a tenant.
func ReadState(ctx context.Context, conn provision.Conn) (*State, error) {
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
			s.Tenants = one.Value == "on"
		case keepSetting:
			s.Days, _ = strconv.Atoi(one.Value)
		}
	}
	status, err := admin.Status(ctx, &kvdpb.StatusRequest{})
	s.Members = status.GetMembers()
	return s, err
}

func stateOf(ctx context.Context, f provision.Fleet, tenant string) (s *State, err error) {
	err = f.In(ctx, tenant, func(ctx context.Context, conn provision.Conn) error {
		s, err = ReadState(ctx, conn)
		return err
	})
	return s, err
}

// writer is the member that writes a backup. The report is nil if none does.
type writer struct {
	*kvdpb.ArchiverReport
	member string
}

// consider chooses the writer with the least lag.
func (w *writer) consider(member string, r *kvdpb.ArchiverReport, included bool) {
	for ; r != nil; r = r.AlsoIncluded {
		if r.Writing && r.Included == included && (w.ArchiverReport == nil || r.BehindSeconds < w.BehindSeconds) {
			*w = writer{r, member}
		}
	}
}

// writer returns the writer of the cluster's own backup, or of a tenant's part of its host's.
func (s *State) writer(included bool) (w writer) {
	for _, m := range s.Members {
		w.consider(m.Name, m.Report.GetArchiver(), included)
	}
	return w
}

// includedTarget returns the target of a tenant's part of its host cluster's backup, or "".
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
	for _, seat := range t.GetSeats() {
		w.consider(seat.HostName, seat.Report.GetBackup(), true)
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
	case w.BaseRevision == 0:
		return "its first snapshot is not stored yet"
	default:
		return w.Problem
	}
}
