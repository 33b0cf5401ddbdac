package node

import (
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/internal/base/suggest"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// omittedWarnings reports the tenants that have no backup although the host cluster has one. That
// happens if the operator has excluded them, or while their members run a release below level 11.
func omittedWarnings(v *clusterstate.View, all []described) (warnings []*kvdpb.Problem) {
	if v.Settings.GetBackupTarget() == "" || clusterstate.BackupTenants(v.Settings) && v.Level() >= version.Level11 {
		return nil
	}
	for _, d := range all {
		written := slices.ContainsFunc(d.Seats, func(s *kvdpb.SeatStatus) bool { return s.Report.GetBackupWriting() })
		if d.Tenant.State == kvdpb.Tenant_SERVING && !written {
			warnings = append(warnings, &kvdpb.Problem{
				Kind: kvdpb.Problem_TENANT_IN_TROUBLE, What: fmt.Sprintf("tenant %s is in no continuous backup", d.Tenant.Name),
				Advice: "to include all tenants, run", Command: suggest.Host.Command("cluster settings set backup-tenants on"),
			})
		}
	}
	return firstProblems(warnings, "are in no continuous backup")
}
