package diagnostics

import (
	"context"
	"slices"

	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Limits returns the cluster's rate limits and their usage, summed over all members. imposed is the
// rate limit that the host cluster sets for a tenant, or nil. It replaces a limit of the same name.
func (i *Insight) Limits(ctx context.Context, req *kvdpb.LimitsRequest, imposed *kvdpb.Limit) (*kvdpb.LimitsResponse, error) {
	view := i.cfg.View()
	all := view.Limits()
	if imposed != nil {
		all = append(slices.DeleteFunc(slices.Clone(all), func(own *kvdpb.Limit) bool { return own.Name == imposed.Name }), imposed)
	}
	resp := &kvdpb.LimitsResponse{}
	sums := map[string]*kvdpb.LimitState{}
	for _, l := range all {
		sums[l.Name] = unused(l)
		resp.Limits = append(resp.Limits, sums[l.Name])
	}
	silent, err := poll.All(ctx, view.Members, func(member uint64) (*kvdpb.LimitsResponse, error) {
		return poll.Query(ctx, i.members, member, req, i.local.Limits, kvdpb.InsightsClient.Limits)
	}, func(_ *kvdpb.Member, part *kvdpb.LimitsResponse) {
		for _, one := range part.Limits {
			if sum := sums[one.GetLimit().GetName()]; sum != nil {
				addUses(sum, one.Uses)
			}
		}
	})
	if err != nil {
		return nil, err
	}
	resp.Silent = silent
	return resp, nil
}

// unused returns the initial state of a rate limit, with all usage counts at zero.
func unused(l *kvdpb.Limit) *kvdpb.LimitState {
	s := &kvdpb.LimitState{Limit: l}
	for measure, number := range []uint64{l.Requests, l.Writes, l.Bytes} {
		if number > 0 {
			s.Uses = append(s.Uses, &kvdpb.LimitUse{Measure: kvdpb.LimitUse_Measure(measure)})
		}
	}
	return s
}

func addUses(sum *kvdpb.LimitState, uses []*kvdpb.LimitUse) {
	for _, use := range uses {
		for _, to := range sum.Uses {
			if to.Measure == use.Measure {
				to.Used += use.Used
				to.Waited += use.Waited
				to.Refused += use.Refused
				to.UsedPerSecond += use.UsedPerSecond
				to.RefusedPerSecond += use.RefusedPerSecond
			}
		}
	}
}

// Limits implements kvdpb.InsightsServer.
func (s *service) Limits(context.Context, *kvdpb.LimitsRequest) (*kvdpb.LimitsResponse, error) {
	return &kvdpb.LimitsResponse{Limits: s.cfg.Limits()}, nil
}
