package diagnostics

import (
	"context"
	"math"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Pace returns request rates, latencies and error rates over time, for each member and in total.
// The caller must fill in the request's defaults.
func (i *Insight) Pace(ctx context.Context, req *kvdpb.PaceRequest) (*kvdpb.PaceResponse, error) {
	view := i.cfg.View()
	query := &kvdpb.PaceReportRequest{Seconds: req.Seconds, Columns: req.Columns}
	reports := map[uint64][]usage.Pace{}
	silent, err := poll.All(ctx, view.Members, func(member uint64) (*kvdpb.PaceReport, error) {
		report, err := poll.Query(ctx, i.members, member, query, i.local.Pace, kvdpb.InsightsClient.Pace)
		if err == nil && len(report.Steps) != int(req.Columns) {
			err = status.Error(codes.Internal, "it reported a different time range")
		}
		return report, err
	}, func(m *kvdpb.Member, report *kvdpb.PaceReport) {
		columns := make([]usage.Pace, req.Columns)
		for c, step := range report.Steps {
			columns[c].Add(step, 1)
		}
		reports[m.Id] = columns
	})
	if err != nil {
		return nil, err
	}
	resp := &kvdpb.PaceResponse{ColumnSeconds: float64(req.Seconds) / float64(req.Columns), Silent: silent}
	var members [][]usage.Pace
	for _, m := range view.Members {
		if columns := reports[m.Id]; columns != nil {
			resp.Members = append(resp.Members, &kvdpb.PaceMember{MemberId: m.Id, Name: m.Name, Lines: timeSeries(int(req.Columns), columns)})
			members = append(members, columns)
		}
	}
	resp.All = timeSeries(int(req.Columns), members...)
	return resp, nil
}

// timeSeries combines the members' samples into time series of n points. Each member's rate is
// computed over the time that the member was running, so a member that starts in the middle of an
// interval does not lower the rate.
func timeSeries(n int, members ...[]usage.Pace) *kvdpb.PaceLines {
	l := &kvdpb.PaceLines{}
	for c := range n {
		var sum usage.Pace
		requests, writes, failed := 0.0, 0.0, 0.0
		for _, columns := range members {
			one := &columns[c]
			if one.Seconds <= 0 {
				continue
			}
			sum.Add(one.Step(), 1)
			requests += one.Requests() / one.Seconds
			writes += min(one.Writes, one.Requests()) / one.Seconds
			failed += one.Failed / one.Seconds
		}
		if sum.Seconds <= 0 {
			requests = -1
		}
		l.Requests, l.Writes, l.Failed = append(l.Requests, round2(requests)), append(l.Writes, round2(writes)), append(l.Failed, round2(failed))
		l.MedianMicros, l.P99Micros = append(l.MedianMicros, round2(sum.Quantile(0.5))), append(l.P99Micros, round2(sum.Quantile(0.99)))
	}
	return l
}

// round2 rounds to two decimal places, to keep responses with thousands of numbers
// small.
func round2(n float64) float32 { return float32(math.Round(100*n) / 100) }

// Pace implements kvdpb.InsightsServer.
func (s *service) Pace(_ context.Context, req *kvdpb.PaceReportRequest) (*kvdpb.PaceReport, error) {
	if req.Columns == 0 || req.Columns > maxHeatColumns || req.Seconds == 0 {
		return nil, status.Error(codes.InvalidArgument, "kvd: the time range exceeds the limit for requests between members")
	}
	return s.cfg.Pace(req), nil
}
