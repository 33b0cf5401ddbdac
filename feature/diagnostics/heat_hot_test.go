package diagnostics

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

func TestHotKeysGetTheirOwnHeatMapRows(t *testing.T) {
	var spots []*kvdpb.HeatSpot
	add := func(key string, reads float64) {
		spots = append(spots, &kvdpb.HeatSpot{First: []byte(key), Last: []byte(key), Reads: reads})
	}
	for i := range 600 {
		add(fmt.Sprintf("k%03d", i), 1)
	}
	hot := []string{"a", "k123/hot", "k124/hot", "z"}
	for _, key := range hot {
		add(key, 150)
	}
	resp := &kvdpb.HeatResponse{ColumnSeconds: 1}
	buildHeatMap(resp, &kvdpb.HeatRequest{Rows: 18, End: []byte("z\x00")}, [][]*kvdpb.HeatSpot{spots}, []border{{"", 2}})
	require.LessOrEqual(t, len(resp.Rows), 18)
	for _, key := range hot {
		i := slices.IndexFunc(resp.Rows, func(row *kvdpb.HeatRow) bool { return string(row.Start) == key })
		require.NotEqual(t, -1, i, key)
		require.Equal(t, key+"\x00", string(resp.Rows[i].End))
		require.EqualValues(t, 150, resp.Columns[0].Reads[i])
	}
	require.Equal(t, "z", string(resp.Rows[len(resp.Rows)-1].Start), "no row starts at the end of the range")
}
