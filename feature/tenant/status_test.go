package tenant

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestTenantStatusReportsMigrationProblems(t *testing.T) {
	for want, report := range map[string]*kvdpb.SeatReport{
		"alarm CORRUPT":         {Leader: 1, Corrupt: true},
		"fenced by a migration": {Leader: 1, Corrupt: true, Fenced: true},
		"the standby is behind": {Leader: 1, StandbyProblem: "the standby is behind"},
	} {
		severity, trouble, _ := diagnose(&kvdpb.Tenant{Name: "a"}, []*kvdpb.SeatStatus{{Report: report}})
		require.GreaterOrEqual(t, severity, failing)
		require.Contains(t, trouble, want)
	}
}
