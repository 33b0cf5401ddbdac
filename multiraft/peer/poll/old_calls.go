package poll

import (
	"context"

	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Below cluster level 11, each section of a report has its own call. When level 11 becomes the
// oldest supported level, delete this file, Reports.OldCalls and these four calls.

// registerOldCalls omits Loads.Report, which the scheduler's service serves with Reports.Load.
func (r *Reports) registerOldCalls(conn, calls grpc.ServiceRegistrar) {
	kvdpb.RegisterFitnessServer(calls, oldServer{r: r})
	kvdpb.RegisterGetsServer(calls, oldServer{r: r})
	kvdpb.RegisterConditionsServer(conn, oldServer{r: r})
}

type oldServer struct {
	kvdpb.UnimplementedFitnessServer
	kvdpb.UnimplementedGetsServer
	kvdpb.UnimplementedConditionsServer
	r *Reports
}

// Check implements kvdpb.FitnessServer.
func (s oldServer) Check(ctx context.Context, _ *kvdpb.FitnessRequest) (*kvdpb.FitnessResponse, error) {
	return s.r.Fitness(ctx), nil
}

// Capacity implements kvdpb.GetsServer.
func (s oldServer) Capacity(context.Context, *kvdpb.GetsCapacityRequest) (*kvdpb.GetsCapacityResponse, error) {
	return &kvdpb.GetsCapacityResponse{CpuShare: s.r.CPUShare(), ServesAsFollower: true}, nil
}

// Report implements kvdpb.ConditionsServer.
func (s oldServer) Report(ctx context.Context, req *kvdpb.ReportRequest) (*kvdpb.MemberReport, error) {
	return s.r.Condition(ctx, req)
}

type oldClient struct{ conn grpc.ClientConnInterface }

// Report implements kvdpb.ReportsClient.
func (c oldClient) Report(ctx context.Context, req *kvdpb.SectionsRequest, _ ...grpc.CallOption) (s *kvdpb.Sections, err error) {
	s = &kvdpb.Sections{}
	switch {
	case req.Fitness:
		s.Fitness, err = kvdpb.NewFitnessClient(c.conn).Check(ctx, &kvdpb.FitnessRequest{})
	case req.CpuShare:
		var capacity *kvdpb.GetsCapacityResponse
		capacity, err = kvdpb.NewGetsClient(c.conn).Capacity(ctx, &kvdpb.GetsCapacityRequest{})
		s.CpuShare = capacity.GetCpuShare()
	case req.Load != nil:
		s.Load, err = kvdpb.NewLoadsClient(c.conn).Report(ctx, req.Load)
	default:
		s.Condition, err = kvdpb.NewConditionsClient(c.conn).Report(ctx, req.Condition)
	}
	return s, err
}
