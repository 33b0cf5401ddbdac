package health

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestStatusReportsMembersWithClockSkew(t *testing.T) {
	const unknown = time.Duration(-1)
	for _, row := range []struct {
		name    string
		offsets [3]time.Duration
		want    []string
	}{
		{"synchronized", [3]time.Duration{0, 3 * time.Second, -20 * time.Second}, nil},
		{"one ahead", [3]time.Duration{0, 5*time.Minute - time.Second, 0}, []string{"m2 is 5 minutes ahead of the clocks of most members"}},
		{"the member that was asked", [3]time.Duration{-3 * time.Hour, 0, 0}, []string{"m1 is 3 hours behind the clocks of most members"}},
		{"two members", [3]time.Duration{0, unknown, 10 * time.Minute}, []string{"m3 is 10 minutes ahead of the clock of m1"}},
		{"missing reports", [3]time.Duration{unknown, time.Hour, unknown}, nil},
	} {
		t.Run(row.name, func(t *testing.T) {
			s := well()
			for i, offset := range row.offsets {
				if offset != unknown {
					s.Members[i].Report.ClockUnixMillis = time.Unix(1_800_000_000, 0).Add(offset).UnixMilli()
				}
			}
			problems := findProblems(s, &census{}, name)
			require.Len(t, problems, len(row.want))
			for i, p := range problems {
				require.Equal(t, kvdpb.Problem_CLOCK_SKEW, p.Kind)
				require.Contains(t, p.What, row.want[i])
			}
		})
	}
}
