package cli

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/cli/output"
	"github.com/kvd-io/kvd/internal/cli/parse"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// findMoment returns the revision that was current at the time given in text. If the time is
// ambiguous, the error lists the candidate revisions. byRevision is the flag, such as --rev, that
// the error suggests for selecting one of them.
func findMoment(ctx context.Context, history kvdpb.HistoryClient, text, byRevision string, now time.Time) (*kvdpb.HistoryMoment, error) {
	times, err := parse.TimeCandidates(text, now)
	if err != nil {
		return nil, err
	}
	var moments []*kvdpb.HistoryMoment
	for _, t := range times {
		resp, err := history.Resolve(ctx, &kvdpb.HistoryResolveRequest{Moment: &kvdpb.HistoryResolveRequest_UnixMillis{UnixMillis: t.UnixMilli()}})
		switch status.Code(err) {
		case codes.OK:
			for _, m := range resp.Moments {
				if !slices.ContainsFunc(moments, func(known *kvdpb.HistoryMoment) bool { return known.Revision == m.Revision }) {
					moments = append(moments, m)
				}
			}
		case codes.OutOfRange:
			return nil, fmt.Errorf("%s: %s", output.Time(t), strings.TrimPrefix(status.Convert(err).Message(), "kvd: "))
		default:
			return nil, err
		}
	}
	if len(moments) == 1 {
		// Return the time that the user requested. It is more useful to display than the time at
		// which the revision was written.
		return &kvdpb.HistoryMoment{Revision: moments[0].Revision, UnixMillis: times[0].UnixMilli()}, nil
	}
	var lines strings.Builder
	for _, m := range moments {
		fmt.Fprintf(&lines, "\n  %s %d  %s", byRevision, m.Revision, output.Time(time.UnixMilli(m.UnixMillis).In(now.Location())))
	}
	return nil, fmt.Errorf("%w. Choose one:%s", parse.ErrAmbiguousTime, lines.String())
}
