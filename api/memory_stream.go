package api

import (
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/internal/feature/admission"
	"github.com/kvd-io/kvd/internal/room"
)

const (
	// maxUnwritten is how much of a stream gRPC may have queued when SendMsg returns. The memory of
	// larger messages stays with the sender, who is charged for it, until they are written.
	maxUnwritten = 16 << 10
	// frameOverhead is what gRPC keeps for each queued message.
	frameOverhead = 128
)

// interceptStream charges a stream. It must be the outermost interceptor, so that it sees only the
// time that a stream waits for its client.
func (m *tenantMemory) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx := ss.Context()
	s := &chargedStream{ServerStream: ss, memory: m, holds: m.features.policies.of(info.FullMethod).Memory, abort: abortOf(ctx)}
	s.held.Control = m.admit
	defer s.held.End()
	bytes := int64(streamBytes)
	if s.holds == feature.HoldsWaiter {
		bytes = waiterBytes
	}
	if err := s.held.Charge(ctx, bytes, room.ForConnection); err != nil {
		return err
	}
	s.request = m.Sessions.Hold()
	defer s.request.Release()
	if s.holds == feature.HoldsEvents || s.holds == feature.HoldsWaiter {
		s.sender = m.Sender(s.abort)
		defer s.sender.Close()
	}
	return handler(srv, s)
}

// chargedStream is a stream of a tenant's client.
type chargedStream struct {
	grpc.ServerStream
	memory *tenantMemory
	holds  feature.Memory
	abort  func()
	// request is the memory of the last message that was received.
	request *room.Hold
	// held has a Response, for the chunks in flight, once a stream of keys has its first request.
	held admission.Request
	// sender is set for streams of events.
	sender *room.Sender
	// unwritten is how much was sent since gRPC's queue was last known to be empty.
	unwritten int
}

func (s *chargedStream) RecvMsg(m any) error {
	s.request.Set(0)
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	ctx, size := s.Context(), int64(messageSize(m))
	if call := httpCallOf(ctx); call != nil {
		call.consumed(size)
	}
	if size > smallBytes {
		if err := s.request.Grow(size, room.ForCall); err != nil {
			return err
		}
	}
	// A sorted range is built in one piece, and reserves its own memory.
	if r, _ := m.(*pb.RangeRequest); s.holds != feature.HoldsChunks || s.held.Response != nil || r.GetSortTarget() != pb.RangeRequest_KEY {
		return nil
	}
	return s.held.ReserveResponse(ctx, chunkBytes*(decodedChunks+copiesOf(ctx)))
}

func (s *chargedStream) SendMsg(m any) error {
	if reply, ok := m.(*codec.Reply); ok && reply.Sent != nil {
		return s.ServerStream.SendMsg(m)
	}
	size := messageSize(m)
	if size < admission.LargeMessage {
		return s.send(m, size)
	}
	ctx := s.Context()
	if s.holds == feature.HoldsChunks {
		s.held.Turn.Release()
	}
	turn, err := s.held.Tenant.Await(ctx, admission.StreamMessage, int64(size)*copiesOf(ctx))
	if err != nil {
		return err
	}
	err = s.send(m, size)
	if turn.Release(); err != nil || s.holds != feature.HoldsChunks {
		return err
	}
	return s.held.Await(ctx, admission.StreamRead, 1)
}

// send sends a message, and waits until it is written if gRPC may have queued much.
func (s *chargedStream) send(m any, size int) error {
	if s.sender != nil {
		s.sender.Begin()
		defer s.sender.End()
	}
	if s.unwritten += size + frameOverhead; s.unwritten < maxUnwritten {
		return s.ServerStream.SendMsg(m)
	}
	s.unwritten = 0
	written := make(chan struct{})
	tracked := &codec.Tracked{Message: m, Sent: sync.OnceFunc(func() { close(written) })}
	var chunks *room.Answer
	if s.holds == feature.HoldsChunks {
		chunks = s.held.Response
	}
	switch {
	case chunks != nil:
		chunks.Sending(s.abort)
		defer chunks.Idle()
		tracked.Progress = chunks.Progress
	case s.sender != nil:
		tracked.Progress = s.sender.Progress
	}
	if chunks == nil && s.holds != feature.HoldsEvents {
		s.memory.Sessions.Add(int64(size))
		defer s.memory.Sessions.Add(-int64(size))
	}
	if err := s.ServerStream.SendMsg(tracked); err != nil {
		return err
	}
	select {
	case <-written:
		return nil
	case <-s.Context().Done():
		return status.FromContextError(s.Context().Err()).Err()
	}
}
