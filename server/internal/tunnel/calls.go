package tunnel

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/multiraft/peer"
)

// methodPrefix and a number stand before the full name of a method.
const methodPrefix = "/cluster-"

// Registrar is where the cluster's services among members are registered, before Listen.
func (t *Tunnel) Registrar() grpc.ServiceRegistrar { return t }

// RegisterService implements grpc.ServiceRegistrar.
func (t *Tunnel) RegisterService(desc *grpc.ServiceDesc, service any) {
	for _, m := range desc.Methods {
		t.methods[desc.ServiceName+"/"+m.MethodName] = func(stream grpc.ServerStream) error {
			answer, err := m.Handler(service, stream.Context(), stream.RecvMsg, nil)
			if err != nil {
				return err
			}
			return stream.SendMsg(answer)
		}
	}
	for _, m := range desc.Streams {
		t.methods[desc.ServiceName+"/"+m.StreamName] = func(stream grpc.ServerStream) error { return m.Handler(service, stream) }
	}
}

// Serve takes a call that the mesh has no service for.
func (s *Set) Serve(stream grpc.ServerStream) error {
	full, _ := grpc.MethodFromServerStream(stream)
	unknown := status.Errorf(codes.Unimplemented, "unknown method %q", full)
	digits, method, _ := strings.Cut(strings.TrimPrefix(full, methodPrefix), "/")
	number, err := strconv.ParseUint(digits, 10, 32)
	if err != nil {
		return unknown
	}
	absent := status.Errorf(codes.Unavailable, "cluster %d does not run on this member", number)
	// A service that waits in its stream goes on only when this call has returned.
	ended := make(chan error, 2)
	go func() {
		err := absent
		s.with(uint32(number), func(t *Tunnel) {
			defer context.AfterFunc(t.ctx, func() { ended <- absent })()
			if err = unknown; t.methods[method] != nil {
				err = t.methods[method](stream)
			}
		})
		ended <- err
	}()
	return <-ended
}

// Conn returns the cluster's gRPC connection to a member. It never dials: its calls go through the
// connection of the mesh.
func (t *Tunnel) Conn(to uint64) (*grpc.ClientConn, error) {
	if t.ctx.Err() != nil {
		return nil, peer.ErrClosed
	}
	if conn, ok := t.conns.Load(to); ok {
		return conn.(*grpc.ClientConn), nil
	}
	prefix := fmt.Sprint(methodPrefix, t.number)
	conn, err := grpc.NewClient("passthrough:///tunnel", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			shared, err := t.Mesh.Conn(to)
			if err != nil {
				return err
			}
			return shared.Invoke(ctx, prefix+method, req, reply, opts...)
		}),
		grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, _ *grpc.ClientConn, method string, _ grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			shared, err := t.Mesh.Conn(to)
			if err != nil {
				return nil, err
			}
			return shared.NewStream(ctx, desc, prefix+method, opts...)
		}),
	)
	if err != nil {
		return nil, err
	}
	if other, was := t.conns.LoadOrStore(to, conn); was {
		return other.(*grpc.ClientConn), conn.Close()
	}
	return conn, nil
}
