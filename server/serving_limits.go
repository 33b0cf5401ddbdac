package server

import (
	"context"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// openLimits builds the component that divides the rate limits among the members.
func (c *Service) openLimits() {
	c.limits = NewLimits(LimitsConfig{
		Member: c.Identity.Member, View: c.Placement.View, Sequencer: c.Placement.SequencerMember,
		Conn: func(to uint64) grpc.ClientConnInterface { return c.Calls.To(to) },
	})
	c.Calls.RegisterService(&kvdpb.Limits_ServiceDesc, c.limits)
	c.OnClose(c.Placement.Subscribe(c.limits.Changed))
}

// listLimits lists the cluster's rate limits, and for a tenant the limit that its hosts impose.
func (c *Service) listLimits(ctx context.Context, req *kvdpb.LimitsRequest) (*kvdpb.LimitsResponse, error) {
	return c.insight.Limits(ctx, req, c.limits.Imposed())
}
