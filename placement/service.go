package placement

import (
	"context"
	"fmt"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/placement/sequencer"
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
	return updateResponse(s.n.updates.updateHere(ctx, cmd))
}

// updateResponse converts the outcome of a proposal into the response to the requesting member.
func updateResponse(res *kvdpb.PlacementResult, ambiguous bool, err error) (*kvdpb.PlacementResult, error) {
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
	return &kvdpb.CaughtUpResponse{Alarms: s.n.ActiveAlarms(), HasAlarms: true}, nil
}

// Level implements kvdpb.PlacementServer.
func (s *service) Level(_ context.Context, req *kvdpb.LevelRequest) (*kvdpb.LevelReport, error) {
	return s.n.raiser.reportLevel(req)
}

// HandleFrame processes a sequencer message (frame) from another member. It does not retain the
// slice.
func (n *Node) HandleFrame(from uint64, frame []byte) {
	if err := n.handleFrame(from, frame); err != nil {
		n.stats.Malformed.Add(1)
		n.log.Debug("placement: frame refused", zap.Uint64("member", from), zap.Error(err))
	}
}

func (n *Node) handleFrame(from uint64, frame []byte) error {
	if len(frame) == 0 {
		return sequencer.ErrFrame
	}
	switch frame[0] {
	case sequencer.FrameRequest, sequencer.FrameVotedRequest:
		a, err := sequencer.DecodeRequest(frame)
		if err != nil {
			return err
		}
		n.leaving.alive(from, a.Incarnation)
		n.sequencing.seq.Handle(from, a, n.Voted(from, a.Term))
	case sequencer.FrameVoteRequest, sequencer.FrameVote:
		return n.sequencing.handleVote(from, frame)
	case sequencer.FrameResponse:
		a, err := sequencer.DecodeResponse(frame)
		if err != nil {
			return err
		}
		n.sequencing.client.HandleResponse(&a)
	case sequencer.FrameLeave:
		l, err := sequencer.DecodeLeave(frame)
		if err != nil {
			return err
		}
		n.leaving.recordAnnouncement(from, l)
		if l.Stage == sequencer.Drained {
			n.claimant.checkYield.signal()
		}
	case sequencer.FrameTake:
		t, err := sequencer.DecodeTake(frame)
		if err != nil {
			return err
		}
		n.claimant.takeOver.Store(t.Epoch)
		n.claimant.checkOwnership.signal()
	default:
		return fmt.Errorf("%w: kind %#x", sequencer.ErrFrame, frame[0])
	}
	return nil
}

// PeerDown notifies the node that the request connection to a member was lost. Sequencer requests
// that were in flight to that member are resent.
func (n *Node) PeerDown(member uint64) {
	n.sequencing.client.PeerDown(member)
	n.scheduler.lost.signal()
}
