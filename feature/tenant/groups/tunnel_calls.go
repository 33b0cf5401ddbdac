package groups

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

// methodPrefix, followed by the receiver's member ID, is prepended to the full gRPC method name.
const methodPrefix = "/seat-"

// Registrar returns the registrar for the tenant member's peer gRPC services. Register them before
// calling Listen.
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

// Serve handles a gRPC call for which the mesh has no service. It dispatches the call to the tenant
// member whose ID is in the prefix of the method name.
func (s *Tunnels) Serve(stream grpc.ServerStream) error {
	full, _ := grpc.MethodFromServerStream(stream)
	unknown := status.Errorf(codes.Unimplemented, "unknown method %q", full)
	digits, method, _ := strings.Cut(strings.TrimPrefix(full, methodPrefix), "/")
	member, err := strconv.ParseUint(digits, 16, 64)
	if err != nil {
		return unknown
	}
	absent := status.Errorf(codes.Unavailable, "member %x does not run", member)
	// Run the handler in a goroutine, so that Serve can return when the tunnel closes. A handler
	// that is blocked on its gRPC stream is unblocked only after Serve has returned.
	ended := make(chan error, 2)
	go func() {
		err := absent
		s.with(member, func(t *Tunnel) {
			defer context.AfterFunc(t.ctx, func() { ended <- absent })()
			err = unknown
			if t.methods[method] != nil {
				err = t.methods[method](stream)
			}
		})
		ended <- err
	}()
	return <-ended
}

// Client returns a gRPC client for another member of the tenant. The client's calls go over the
// mesh's connection to that member's host.
func (t *Tunnel) Client(to uint64) (grpc.ClientConnInterface, error) { return client{t, to}, nil }

type client struct {
	t  *Tunnel
	to uint64
}

// shared returns the gRPC connection to the host that runs the tenant member c.to. It also returns
// the method name, prefixed with that member's ID so that the host can dispatch the call.
func (c client) shared(method string) (*grpc.ClientConn, string, error) {
	host, err := c.t.host(c.to)
	if err != nil {
		return nil, "", status.Error(codes.Unavailable, err.Error())
	}
	conn, err := c.t.set.mesh.Conn(host)
	return conn, fmt.Sprintf("%s%x%s", methodPrefix, c.to, method), err
}

// Invoke implements grpc.ClientConnInterface.
func (c client) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	conn, method, err := c.shared(method)
	if err != nil {
		return err
	}
	return conn.Invoke(ctx, method, req, reply, opts...)
}

// NewStream implements grpc.ClientConnInterface.
func (c client) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	conn, method, err := c.shared(method)
	if err != nil {
		return nil, err
	}
	return conn.NewStream(ctx, desc, method, opts...)
}

// Conn is like Client, for callers that need a *grpc.ClientConn. The result never opens a network
// connection of its own: interceptors send its calls through the tunnel.
func (t *Tunnel) Conn(to uint64) (*grpc.ClientConn, error) {
	if t.ctx.Err() != nil {
		return nil, peer.ErrClosed
	}
	if conn, ok := t.conns.Load(to); ok {
		return conn.(*grpc.ClientConn), nil
	}
	c := client{t, to}
	conn, err := grpc.NewClient("passthrough:///tunnel", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, _ *grpc.ClientConn,
			_ grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return c.Invoke(ctx, method, req, reply, opts...)
		}),
		grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, _ *grpc.ClientConn, method string,
			_ grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			return c.NewStream(ctx, desc, method, opts...)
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
