package insight

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// TestHeatMapCombinesRequestsOfAllMembersAndShowsHotKeys checks that requests through several
// members appear in one heat map, in which the hot keys stand out.
func TestHeatMapCombinesRequestsOfAllMembersAndShowsHotKeys(t *testing.T) {
	o := start(t, cluster.Options{Members: 3, Args: []string{"--unsafe-no-fsync", "--initial-split-keys=m"}})
	ctx := t.Context()
	for _, m := range o.Members[:2] {
		cli, err := o.Client(m)
		require.NoError(t, err)
		defer cli.Close()
		for i := range 100 {
			_, err = cli.Get(ctx, fmt.Sprintf("cold/%02d", i))
			require.NoError(t, err)
			_, err = cli.Put(ctx, "warm", "")
			require.NoError(t, err)
		}
	}
	resp, err := o.admin.Heat(ctx, &kvdpb.HeatRequest{Seconds: 600, Columns: 2, Rows: 20})
	require.NoError(t, err)
	require.Empty(t, resp.Silent)
	require.Len(t, resp.Columns, 2)
	reads, writes, hot, border := 0.0, 0.0, 0.0, false
	for i, row := range resp.Rows {
		reads += float64(resp.Columns[1].Reads[i]) * resp.ColumnSeconds
		writes += float64(resp.Columns[1].Writes[i]) * resp.ColumnSeconds
		hot = max(hot, float64(resp.Columns[1].Writes[i])*resp.ColumnSeconds)
		border = border || row.Border && string(row.Start) == "m"
	}
	require.InDelta(t, 200, reads, 40)
	require.InDelta(t, 200, writes, 40)
	require.InDelta(t, writes, hot, 1, "all of it is one key")
	require.True(t, border)
	require.Greater(t, len(resp.Rows), 10)
	require.Contains(t, o.run(t, "heat", "warm"), "127.0.0.1")

	// With a key range and a time window, the response also lists the busiest clients.
	resp, err = o.admin.Heat(ctx, &kvdpb.HeatRequest{Start: []byte("warm"), End: []byte("warn"), Seconds: 600, Columns: 1, Rows: 1, Clients: 3})
	require.NoError(t, err)
	require.Len(t, resp.Clients, 1)
	require.Equal(t, "127.0.0.1", resp.Clients[0].Address)
	require.InDelta(t, 200, resp.Clients[0].Traffic.Writes*600, 1)
	require.Zero(t, resp.Clients[0].Traffic.Reads)
	resp, err = o.admin.Heat(ctx, &kvdpb.HeatRequest{SecondsAgo: 3600, Clients: 3})
	require.NoError(t, err)
	require.Empty(t, resp.Clients)

	for _, bad := range []*kvdpb.HeatRequest{{Columns: 241}, {Rows: 257}, {Seconds: 15 * 24 * 3600},
		{SecondsAgo: 15 * 24 * 3600}, {Clients: 101}, {Start: []byte("b"), End: []byte("a")}} {
		_, err = o.admin.Heat(ctx, bad)
		require.Equal(t, codes.InvalidArgument, status.Code(err), err)
	}

	require.NoError(t, o.Members[2].Kill())
	require.Eventually(t, func() bool {
		resp, err = o.admin.Heat(ctx, &kvdpb.HeatRequest{})
		return err == nil && len(resp.Silent) == 1 && resp.Silent[0].Name == o.Members[2].Name
	}, testcluster.Timeout, 100*time.Millisecond)
}
