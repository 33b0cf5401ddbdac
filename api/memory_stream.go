package api

import (
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/internal/protoutil"
)

const (
	// maxUnwritten is how many bytes of a stream may still be queued in gRPC when SendMsg returns.
	// Beyond that, SendMsg blocks until the message is written, so that the message's memory stays
	// charged to the tenant.
	maxUnwritten = 16 << 10
	// frameOverhead is the estimated memory that gRPC needs for each queued message, in addition to
	// the message itself.
	frameOverhead = 128
)

// interceptStream counts a stream against the tenant's memory budget. It must be the outermost
// interceptor. Otherwise it would mistake time spent in other interceptors for time spent waiting
// for a slow client.
func (m *tenantMemory) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx, policy := ss.Context(), m.features.policies.of(info.FullMethod)
	s := &chargedStream{ServerStream: ss, holds: policy.Memory}
	s.held.Control = m.admit
	defer s.held.End()
	bytes := int64(streamBytes)
	if s.holds == feature.HoldsWaiter {
		bytes = waiterBytes
	}
	if err := s.held.Charge(ctx, bytes, memlimit.ForConnection); err != nil {
		return err
	}
	s.request = m.Sessions.Hold()
	defer s.request.Release()
	if s.holds == feature.HoldsEvents || s.holds == feature.HoldsWaiter {
		s.sender = m.Sender(abortOf(ctx))
		defer s.sender.Close()
	} else if policy.Storage == feature.StoresSnapshot && !admission.Traffic.Exempt(ctx, nil) {
		s.sender = m.Download(abortOf(ctx))
		defer s.sender.Close()
	}
	return handler(srv, s)
}

// chargedStream is a gRPC stream whose messages count against a tenant's memory budget.
type chargedStream struct {
	grpc.ServerStream
	holds feature.Memory
	// request is the memory reservation for the most recently received message.
	request *memlimit.Hold
	// held tracks the memory and other resources that the stream has acquired. On a stream of keys,
	// held.Response is the memory reservation for the response messages being built and sent. It is
	// set when the first request arrives.
	held admission.Request
	// sender detects a client that has stopped reading. It is nil unless the stream sends events or
	// a snapshot.
	sender *memlimit.Sender
	// unwritten is the number of bytes passed to gRPC since its send queue was last known to be
	// empty.
	unwritten int
}

func (s *chargedStream) RecvMsg(m any) error {
	s.request.Set(0)
	// A message with lists can be much larger in memory, so it is charged before it is decoded.
	var encoded protoutil.EncodedMessage
	target := m
	request, expands := m.(proto.Message)
	if expands = expands && protoutil.ExpandsWhenDecoded(request); expands {
		target = encoded.Target()
	}
	if err := s.ServerStream.RecvMsg(target); err != nil {
		return err
	}
	ctx, size := s.Context(), int64(messageSize(target))
	if call := httpCallOf(ctx); call != nil {
		call.consumed(size)
	}
	if expands {
		size += encoded.Overhead(request)
	}
	if size > smallBytes {
		if err := s.request.Grow(size, memlimit.ForCall); err != nil {
			return err
		}
	}
	if expands {
		if err := encoded.Decode(request); err != nil {
			return err
		}
	}
	// Reserve memory for the stream's response messages (chunks), unless that has already been
	// done. Skip a range that is not sorted by key: its response is built in one piece, and
	// reserves its own memory.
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
	s.held.Turn.Release() // only a stream of keys holds one
	if err := s.send(m, size); err != nil || s.holds != feature.HoldsChunks {
		return err
	}
	return s.held.Await(s.Context(), admission.StreamRead, 1)
}

// send passes a message to gRPC. Once maxUnwritten bytes have accumulated since the last wait, send
// also waits until gRPC has written the message. That bounds the data queued in gRPC.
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
	chunks := s.held.Response // nil unless the stream sends keys
	switch {
	case chunks != nil:
		chunks.Sending(abortOf(s.Context()))
		defer chunks.Idle()
		tracked.Progress = chunks.Progress
	case s.sender != nil:
		tracked.Progress = s.sender.Progress
	}
	if chunks == nil && s.holds != feature.HoldsEvents {
		s.held.Memory.Sessions.Add(int64(size))
		defer s.held.Memory.Sessions.Add(-int64(size))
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
