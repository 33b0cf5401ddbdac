package migrate

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStandbyIsUnhealthyIfItLagsOrStallsOrDiverges(t *testing.T) {
	now := time.Unix(1_000_000, 0)
	report := func(phase string, age, elapsed time.Duration) *kvdpb.Standby {
		return &kvdpb.Standby{Progress: &kvdpb.StandbyProgress{Phase: phase, AtMs: now.Add(-age).UnixMilli(), ElapsedMs: elapsed.Milliseconds()}}
	}
	diverged := report("following", 0, 0)
	diverged.Comparison = &kvdpb.StandbyComparison{Difference: "key differs"}
	for name, c := range map[string]struct {
		standby            *kvdpb.Standby
		unreadable, warned bool
		lag                time.Duration
		problem            string
	}{
		"following for days": {standby: report("following", time.Second, 72*time.Hour), lag: time.Second},
		"clock is behind":    {standby: report("following", -time.Hour, 0)},
		"replicator stopped": {standby: report("following", time.Hour, 0), lag: time.Hour, problem: "stalled"},
		"slightly behind":    {standby: report("lagging", time.Second, 20*time.Second), lag: 21 * time.Second},
		"source unreachable": {standby: report("lagging", 0, time.Hour), lag: time.Hour, problem: "at least 1h0m0s behind"},
		"no report yet":      {standby: &kvdpb.Standby{}, warned: true},
		"copying":            {standby: report("copying", 0, time.Hour), warned: true},
		"copy stopped":       {standby: report("following", time.Hour, 0), unreadable: true, warned: true, lag: time.Hour, problem: "stalled"},
		"diverged":           {standby: diverged, problem: "diverged from its source: key differs"},
		"forced":             {standby: &kvdpb.Standby{Incomplete: true}, unreadable: true, problem: "--force-new-cluster"},
	} {
		h := newHealth(c.standby, c.unreadable, now)
		require.Equal(t, c.lag, h.lag, name)
		require.Equal(t, c.warned, h.Warning("a") != nil, name)
		p := h.Problem("a")
		require.Equal(t, c.problem != "", p != nil, name)
		if p != nil {
			require.Contains(t, p.What, c.problem, name)
			require.Contains(t, p.Command, "kvctl --tenant a migrate", name)
		}
	}
}
