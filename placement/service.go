package placement

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// service implements the Placement gRPC service for other members. It never forwards a command, so
// the caller must find the owner.
type service struct {
	kvdpb.UnimplementedPlacementServer
	n *Node
}

// Service returns the gRPC service to register on the peer port.
func (n *Node) Service() kvdpb.PlacementServer { return &service{n: n} }

// Update implements kvdpb.PlacementServer. After a gRPC error the outcome is unknown. The rejection
// DEPOSED guarantees that the command had no effect.
func (s *service) Update(ctx context.Context, cmd *kvdpb.PlacementCommand) (*kvdpb.PlacementResult, error) {
	if err := updatable(cmd); err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	return answerUpdate(s.n.updates.updateHere(ctx, cmd))
}

// answerUpdate converts the outcome of a proposal into the response to the requesting member.
func answerUpdate(res *kvdpb.PlacementResult, ambiguous bool, err error) (*kvdpb.PlacementResult, error) {
	switch {
	case err == nil:
		return res, nil
	case ambiguous:
		return nil, status.Error(codes.Aborted, err.Error())
	}
	return &kvdpb.PlacementResult{Rejection: kvdpb.PlacementResult_DEPOSED, Reason: err.Error()}, nil
}

// CaughtUp implements kvdpb.PlacementServer.
func (s *service) CaughtUp(ctx context.Context, _ *kvdpb.CaughtUpRequest) (*kvdpb.CaughtUpResponse, error) {
	if err := s.n.Barrier(ctx); err != nil {
		return nil, status.Error(codes.Unavailable, err.Error())
	}
	return &kvdpb.CaughtUpResponse{}, nil
}

// Level implements kvdpb.PlacementServer.
func (s *service) Level(_ context.Context, req *kvdpb.LevelRequest) (*kvdpb.LevelReport, error) {
	return s.n.raiser.reportLevel(req)
}
