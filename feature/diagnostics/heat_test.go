package diagnostics

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestHeatMapDividesRequestsAmongKeyRangesAndMarksShardBoundaries(t *testing.T) {
	spot := func(first, last string, reads, writes float64) *kvdpb.HeatSpot {
		return &kvdpb.HeatSpot{First: []byte(first), Last: []byte(last), Reads: reads, Writes: writes}
	}
	var even []*kvdpb.HeatSpot
	for i := range 100 {
		key := fmt.Sprintf("k%02d", i)
		even = append(even, spot(key, key, 10, 0))
	}
	columns := [][]*kvdpb.HeatSpot{nil, even, {spot("k00", "k99", 1000, 0), spot("z", "z", 0, 50)}}
	resp := &kvdpb.HeatResponse{ColumnSeconds: 10}
	buildHeatMap(resp, &kvdpb.HeatRequest{Rows: 12}, columns, []border{{"", 2}, {"k50", 3}})
	require.GreaterOrEqual(t, len(resp.Rows), 10)
	require.LessOrEqual(t, len(resp.Rows), 13)
	require.Empty(t, resp.Rows[0].Start)
	sums := make([][2]float64, 3)
	for i, c := range resp.Columns {
		for row := range resp.Rows {
			sums[i][0] += float64(c.Reads[row])
			sums[i][1] += float64(c.Writes[row])
		}
	}
	require.InDelta(t, 100, sums[1][0], 0.01)
	require.InDelta(t, 100, sums[2][0], 0.01)
	require.InDelta(t, 5, sums[2][1], 0.01)
	borders := 0
	for i, row := range resp.Rows {
		require.InDelta(t, resp.Columns[1].Reads[i], resp.Columns[2].Reads[i], 2, "a range is spread over the keys that it has")
		if i > 0 {
			require.Equal(t, string(resp.Rows[i-1].End), string(row.Start))
		}
		if row.Border {
			borders++
			require.Equal(t, "k50", string(row.Start))
		}
		want := uint64(2)
		if string(row.Start) >= "k50" {
			want = 3
		}
		require.Equal(t, want, row.Shard)
	}
	require.Equal(t, 1, borders)
	require.Empty(t, resp.Rows[len(resp.Rows)-1].End)

	resp = &kvdpb.HeatResponse{ColumnSeconds: 10}
	buildHeatMap(resp, &kvdpb.HeatRequest{Rows: 12}, make([][]*kvdpb.HeatSpot, 5), []border{{"", 2}})
	require.Len(t, resp.Rows, 1)
	require.Len(t, resp.Columns, 5)
}
