package healthcmd

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestHeatMapShowsRatesAndClientsAndNamesMissingMembers(t *testing.T) {
	var out strings.Builder
	require.NoError(t, showHeat(&out, &kvdpb.HeatResponse{
		Rows: []*kvdpb.HeatRow{{End: []byte("b\x1b")}, {Start: []byte("b\x1b"), Border: true}},
		Columns: []*kvdpb.HeatColumn{
			{Reads: []float32{0, 1}, Writes: []float32{0, 0}}, {Reads: []float32{100, 20}, Writes: []float32{0, 0}},
			{Reads: []float32{3, 0}, Writes: []float32{0, 100}}, {Reads: []float32{0, 0}, Writes: []float32{0, 0}},
		},
		ObservedSeconds: 90,
		Clients:         []*kvdpb.HeatClient{{Address: "10.0.0.7", User: "eve\x1b", Traffic: &kvdpb.Traffic{Reads: 100}}},
		Silent:          []*kvdpb.SilentMember{{Name: "m2", Why: "it is down"}},
	}, time.Hour, 0, "all"))
	require.Equal(t, `(start)                    │ █▒ │
"b\x1b"                    ┼▒▓█ │
                            -1h now
█ is up to 100 requests per second.
Members have only recorded the last 1m30s; there is no earlier data.

READS/S  WRITES/S  CLIENT
100      0         eve\x1b@10.0.0.7
m2 is not included: it is down
`, out.String())
	out.Reset()
	require.NoError(t, showHeat(&out, &kvdpb.HeatResponse{}, time.Hour, 90*time.Minute, "reads"))
	require.Contains(t, out.String(), " -2h30m -1h30m\n")
	require.Contains(t, out.String(), "No requests were recorded.")
}

func TestHeatMapOutputListsFullNamesOfHotKeys(t *testing.T) {
	const key = "/registry/leases/kube-system/kube-scheduler"
	var out strings.Builder
	require.NoError(t, showHeat(&out, &kvdpb.HeatResponse{
		Rows:    []*kvdpb.HeatRow{{End: []byte(key)}, {Start: []byte(key), End: []byte(key + "\x00")}, {Start: []byte(key + "\x00")}},
		Columns: []*kvdpb.HeatColumn{{Reads: []float32{1, 50, 1}}, {Reads: []float32{1, 10, 1}}}, ColumnSeconds: 60,
	}, time.Hour, 0, "all"))
	require.Contains(t, out.String(), "REQUESTS  PEAK/S  HOT KEY\n3600      50      "+key+"\n")
	require.Contains(t, out.String(), "\n  (following keys) ")
}
