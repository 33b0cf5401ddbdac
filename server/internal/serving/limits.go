package serving

import (
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/insight"
	"github.com/kvd-io/kvd/server/limits"
	"github.com/kvd-io/kvd/server/operations"
)

// openLimits makes what has the limits of clients hold over all members.
func (c *Server) openLimits() {
	c.limits = limits.New(limits.Config{
		Member: c.Identity.Member, View: c.Placement.View, Sequencer: c.Placement.SequencerMember,
		Conn: func(to uint64) grpc.ClientConnInterface { return c.Calls.To(to) },
	})
	c.Calls.RegisterService(&kvdpb.Limits_ServiceDesc, c.limits)
	c.OnClose(c.Placement.Subscribe(c.limits.Changed))
	c.Go(c.limits.Run)
}

// limitService is api.Limits.
type limitService struct {
	*operations.Operations
	*insight.Insight
}
