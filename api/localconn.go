package api

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/reqctx"
)

// This file lets a member call its own gRPC services in process, on behalf of the client whose
// request it is serving.
//
//   - [localServices] holds services and their interceptors, like a grpc.Server.
//   - [localConn] is a grpc.ClientConnInterface to those services. It encodes and decodes messages
//     as gRPC does, so the two sides never share memory.
//
// Guarantees:
//
//  1. A call runs with the identity of the request passed to [localServices.As], that is, its
//     metadata and its peer with the certificate, regardless of the call's own context. The call
//     has no more permissions than that client.
//  2. A stream ends when its context or its handler ends. Nothing is buffered: a sender blocks
//     until the other side receives.
//  3. Errors are the same as a network client would get.

// localServices is a registry of services. They must be registered before the first call.
type localServices struct {
	codec   encoding.CodecV2
	unary   grpc.UnaryServerInterceptor
	stream  grpc.StreamServerInterceptor
	methods map[string]method
	streams map[string]streamMethod
}

type method struct {
	server any
	handle grpc.MethodHandler
}

type streamMethod struct {
	server any
	desc   grpc.StreamDesc
}

// newLocalServices returns a registry without services. The first interceptor is the outermost.
func newLocalServices(codec encoding.CodecV2, unary []grpc.UnaryServerInterceptor, stream []grpc.StreamServerInterceptor) *localServices {
	return &localServices{
		codec: codec, unary: chainUnary(unary), stream: chainStream(stream),
		methods: map[string]method{}, streams: map[string]streamMethod{},
	}
}

func chainUnary(all []grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		for i := len(all) - 1; i >= 0; i-- {
			intercept, next := all[i], handler
			handler = func(ctx context.Context, req any) (any, error) { return intercept(ctx, req, info, next) }
		}
		return handler(ctx, req)
	}
}

func chainStream(all []grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		for i := len(all) - 1; i >= 0; i-- {
			intercept, next := all[i], handler
			handler = func(server any, stream grpc.ServerStream) error { return intercept(server, stream, info, next) }
		}
		return handler(server, stream)
	}
}

// RegisterService implements grpc.ServiceRegistrar.
func (s *localServices) RegisterService(desc *grpc.ServiceDesc, server any) {
	for _, m := range desc.Methods {
		s.methods["/"+desc.ServiceName+"/"+m.MethodName] = method{server: server, handle: m.Handler}
	}
	for _, m := range desc.Streams {
		s.streams["/"+desc.ServiceName+"/"+m.StreamName] = streamMethod{server: server, desc: m}
	}
}

// As returns a connection whose calls have the identity of the caller in ctx. It does not need to
// be closed.
func (s *localServices) As(ctx context.Context) *localConn {
	c := &localConn{services: s}
	c.metadata, _ = metadata.FromIncomingContext(ctx)
	c.peer, _ = peer.FromContext(ctx)
	return c
}

// OwnConn returns a connection for the member's own work, which has an administrator's permissions.
// The audit log shows name as its user.
func (s *Server) OwnConn(name string) grpc.ClientConnInterface {
	return &localConn{services: s.inner, peer: &peer.Peer{AuthInfo: reqctx.Administrator{User: name}}}
}

// localConn implements grpc.ClientConnInterface.
type localConn struct {
	services *localServices
	metadata metadata.MD
	// peer is nil if the caller's context had no gRPC peer, as in tests.
	peer *peer.Peer
}

// as returns ctx with the metadata and peer of the client that this connection acts for.
func (c *localConn) as(ctx context.Context) context.Context {
	ctx = metadata.NewIncomingContext(ctx, c.metadata)
	p := c.peer
	if p == nil {
		p = &peer.Peer{}
	}
	return peer.NewContext(ctx, p)
}

// Invoke implements grpc.ClientConnInterface. It ignores call options.
func (c *localConn) Invoke(ctx context.Context, name string, args, reply any, _ ...grpc.CallOption) error {
	s := c.services
	m, ok := s.methods[name]
	if !ok {
		return status.Errorf(codes.Unimplemented, "unknown method %s", name)
	}
	request, err := s.codec.Marshal(args)
	if err != nil {
		return status.Errorf(codes.Internal, "encode the request of %s: %v", name, err)
	}
	defer request.Free()
	decode := func(v any) error { return s.codec.Unmarshal(request, v) }
	result, err := m.handle(m.server, c.as(ctx), decode, s.unary)
	if err != nil {
		return asStatus(err)
	}
	response, err := s.codec.Marshal(result)
	if err != nil {
		return status.Errorf(codes.Internal, "encode the response of %s: %v", name, err)
	}
	defer response.Free()
	if err := s.codec.Unmarshal(response, reply); err != nil {
		return status.Errorf(codes.Internal, "decode the response of %s: %v", name, err)
	}
	return nil
}

// asStatus converts a handler's error to a status error, as a gRPC server would.
func asStatus(err error) error {
	if s, ok := status.FromError(err); ok {
		return s.Err()
	}
	return status.FromContextError(err).Err()
}

// NewStream implements grpc.ClientConnInterface.
func (c *localConn) NewStream(ctx context.Context, _ *grpc.StreamDesc, name string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	s := c.services
	m, ok := s.streams[name]
	if !ok {
		return nil, status.Errorf(codes.Unimplemented, "unknown stream %s", name)
	}
	p := newPipe(c.as(ctx), s.codec)
	info := &grpc.StreamServerInfo{FullMethod: name, IsClientStream: m.desc.ClientStreams, IsServerStream: m.desc.ServerStreams}
	go func() { p.end(s.stream(m.server, serverSide{p}, info, m.desc.Handler)) }()
	return clientSide{p}, nil
}

// copyOf encodes a message into newly allocated memory.
func copyOf(codec encoding.CodecV2, v any) (mem.BufferSlice, error) {
	data, err := codec.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("encode a message: %w", err)
	}
	defer data.Free()
	return mem.BufferSlice{mem.SliceBuffer(data.Materialize())}, nil
}
