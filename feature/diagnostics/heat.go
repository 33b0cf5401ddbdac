package diagnostics

import (
	"context"
	"maps"
	"slices"
	"sort"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// maxHeatColumns and maxHeatSpots limit the size of the heat map that one member may request
	// from another.
	maxHeatColumns = 240
	maxHeatSpots   = 128
	maxHeatClients = 200
	// rowsPerHotKey limits a heat map to one hot key per this many rows. Each hot key takes two
	// rows: its own, and one for the keys after it.
	rowsPerHotKey = 4
)

// Heat returns a heat map of client requests by key range and time, over all members. The caller
// must fill in the request's defaults.
func (i *Insight) Heat(ctx context.Context, req *kvdpb.HeatRequest) (*kvdpb.HeatResponse, error) {
	view := i.cfg.View()
	query := &kvdpb.HeatReportRequest{Start: req.Start, End: req.End, Seconds: req.Seconds,
		Columns: req.Columns, Spots: min(4*req.Rows, maxHeatSpots), SecondsAgo: req.SecondsAgo}
	if req.Clients > 0 {
		// Request the maximum from each member, because the busiest client overall may not be the
		// busiest on any one member.
		query.Clients = maxHeatClients
	}
	resp := &kvdpb.HeatResponse{ColumnSeconds: float64(req.Seconds) / float64(req.Columns)}
	columns := make([][]*kvdpb.HeatSpot, req.Columns)
	clients := map[usage.Client]*kvdpb.HeatClient{}
	silent, err := poll.All(ctx, view.Members, func(member uint64) (*kvdpb.HeatReport, error) {
		report, err := poll.Query(ctx, i.members, member, query, i.local.Heat, kvdpb.InsightsClient.Heat)
		if err == nil && len(report.Columns) != len(columns) {
			err = status.Error(codes.Internal, "it reported a different time range")
		}
		return report, err
	}, func(_ *kvdpb.Member, report *kvdpb.HeatReport) {
		resp.ObservedSeconds = max(resp.ObservedSeconds, report.ObservedSeconds)
		for c, spots := range report.Columns {
			columns[c] = append(columns[c], spots.Spots...)
		}
		for _, c := range report.Clients {
			who := usage.Client{Address: c.Address, User: c.User}
			if known := clients[who]; known != nil {
				known.Traffic.Reads += c.Traffic.GetReads()
				known.Traffic.Writes += c.Traffic.GetWrites()
			} else {
				clients[who] = &kvdpb.HeatClient{Address: c.Address, User: c.User,
					Traffic: &kvdpb.Traffic{Reads: c.Traffic.GetReads(), Writes: c.Traffic.GetWrites()}}
			}
		}
	})
	if err != nil {
		return nil, err
	}
	resp.Silent = silent
	resp.Clients = usage.Busiest(slices.Collect(maps.Values(clients)), int(req.Clients))
	buildHeatMap(resp, req, columns, borders(view.Map, req))
	return resp, nil
}

// Heat implements kvdpb.InsightsServer.
func (s *service) Heat(_ context.Context, req *kvdpb.HeatReportRequest) (*kvdpb.HeatReport, error) {
	if req.Columns == 0 || req.Columns > maxHeatColumns || req.Spots == 0 || req.Spots > maxHeatSpots || req.Seconds == 0 || req.Clients > maxHeatClients {
		return nil, status.Error(codes.InvalidArgument, "kvd: the heat map request exceeds the limit for requests between members")
	}
	return s.cfg.Heat(req), nil
}

// border is where a shard begins.
type border struct {
	key   string
	shard uint64
}

// borders returns the start key of each shard that overlaps the requested range, clipped to that
// range.
func borders(m *clusterstate.Map, req *kvdpb.HeatRequest) (all []border) {
	span := keyspace.UserSpan(req.Start, []byte{0})
	if len(req.End) > 0 {
		span.End = keyspace.User(req.End)
	}
	for _, d := range m.Live() {
		if part := span.Intersect(keyspace.Span{Start: d.Start, End: d.End}); !part.Empty() {
			key, _ := keyspace.UserKey(part.Start)
			all = append(all, border{key: string(key), shard: d.Shard})
		}
	}
	return all
}

// buildHeatMap builds the heat map. It chooses row boundaries from the keys of the reported spots
// (key ranges with request counts), and distributes each spot's requests over the rows that it
// overlaps.
func buildHeatMap(resp *kvdpb.HeatResponse, req *kvdpb.HeatRequest, columns [][]*kvdpb.HeatSpot, borders []border) {
	start := string(req.Start)
	var keys []string
	for _, spots := range columns {
		for _, s := range spots {
			keys = append(keys, max(string(s.First), start), max(string(s.Last), start))
		}
	}
	slices.Sort(keys)
	keys = slices.Compact(keys)
	starts := rows(keys, hotKeys(columns, start, int(req.Rows)/rowsPerHotKey), start, borders, int(req.Rows))
	// Drop rows outside the requested range. The row after a hot key may start exactly at the
	// range's end.
	if len(req.End) > 0 {
		starts = slices.DeleteFunc(starts, func(first string) bool { return first >= string(req.End) })
	}
	for i, first := range starts {
		row := &kvdpb.HeatRow{Start: []byte(first), End: req.End}
		if i+1 < len(starts) {
			row.End = []byte(starts[i+1])
		}
		for _, b := range borders {
			if b.key <= first {
				row.Shard = b.shard
			}
			row.Border = row.Border || b.key > start && b.key >= first && (i+1 == len(starts) || b.key < starts[i+1])
		}
		resp.Rows = append(resp.Rows, row)
	}
	// ranks[i] is the number of keys that sort before row i.
	ranks := make([]int, len(starts)+1)
	for i, first := range starts {
		ranks[i] = sort.SearchStrings(keys, first)
	}
	ranks[0], ranks[len(starts)] = 0, len(keys)
	for _, spots := range columns {
		c := &kvdpb.HeatColumn{Reads: make([]float32, len(starts)), Writes: make([]float32, len(starts))}
		for _, s := range spots {
			from := sort.SearchStrings(keys, max(string(s.First), start))
			to := sort.SearchStrings(keys, max(string(s.Last), start)) + 1
			for row := sort.SearchInts(ranks, from+1) - 1; row < len(starts) && ranks[row] < to; row++ {
				share := float64(min(to, ranks[row+1])-max(from, ranks[row])) / float64(to-from) / resp.ColumnSeconds
				c.Reads[row] += float32(s.Reads * share)
				c.Writes[row] += float32(s.Writes * share)
			}
		}
		resp.Columns = append(resp.Columns, c)
	}
}

// hotKeys returns at most limit hot keys that sort at or after start.
func hotKeys(columns [][]*kvdpb.HeatSpot, start string, limit int) (hot []string) {
	var keys []string
	var counts []usage.HotKeyCount
	index := map[[2]string]int{}
	for _, s := range slices.Concat(columns...) {
		first, last := string(s.First), string(s.Last)
		i, known := index[[2]string{first, last}]
		if !known {
			i, index[[2]string{first, last}] = len(keys), len(keys)
			keys, counts = append(keys, first), append(counts, usage.HotKeyCount{Range: first != last || first < start})
		}
		counts[i].Reads += s.Reads
		counts[i].Writes += s.Writes
	}
	for _, i := range usage.PickHotKeys(counts, limit) {
		hot = append(hot, keys[i])
	}
	return hot
}

// rows returns the start keys of about n heat map rows. Each hot key gets a row of its own. Each
// shard boundary starts a row, if there are at most n/2 boundaries. The remaining rows divide keys
// evenly.
func rows(keys, hot []string, start string, borders []border, n int) []string {
	starts := []string{start}
	for _, key := range hot {
		starts = append(starts, key, key+"\x00")
	}
	if len(borders) <= n/2 {
		for _, b := range borders {
			starts = append(starts, b.key)
		}
	}
	free := max(n-len(starts), 1)
	for i := range min(free, len(keys)) {
		starts = append(starts, keys[i*len(keys)/min(free, len(keys))])
	}
	slices.Sort(starts)
	return slices.Compact(starts)
}
