package migratecmd

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestMigrationPlanWarnsIfDestinationToleratesFewerFailures(t *testing.T) {
	for want, destination := range map[string]*kvdpb.FaultTolerance{
		"":                                       {Failures: 2, EtcdFailures: 2},
		"5 voting members survives 2: add":       {Failures: 1, EtcdFailures: 1},
		"as many members survives 2; run `this`": {Failures: 1, EtcdFailures: 2, Advice: "run", Command: "this"},
	} {
		p := goodPlan()
		p.Source.Voters, p.Standby.Tolerance = 5, destination
		p.judge()
		differs := strings.Join(p.Differs, "\n")
		require.Contains(t, differs, want)
		require.Equal(t, want != "", strings.Contains(differs, "the destination survives"))
		require.Empty(t, p.Against)
	}
}
