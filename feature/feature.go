package feature

import (
	"context"
	"net/http"
	"strings"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
)

// Feature lists the gRPC methods, HTTP routes, health checks, metrics and background work that one
// feature adds to a member. All fields are optional.
type Feature struct {
	// Methods are gRPC methods that are served on the client port. Those of kvd's own services
	// (package kvdpb) are also available through the JSON gateway.
	Methods []Method
	Routes  []Route
	// Liveness and Readiness are the checks of /livez and /readyz, by name.
	Liveness, Readiness map[string]Check
	Metrics             []prometheus.Collector
	// Workers run while the member serves clients. Every tenant runs its own, so a worker must
	// block while it has nothing to do.
	Workers []Loop
	// Periodic lists background loops that start once the member is ready, whether or not it has
	// clients. In an idle tenant they are canceled, and they are started again after the next
	// write.
	Periodic []Loop
	// OnQuorum is called when the member has been without a leader for long enough to reject
	// requests that need quorum, and again when it has a leader. It must not block.
	OnQuorum func(lost bool)
}

// Check is a health check.
type Check = func(context.Context) error

// Loop is background work. It must return when its context is canceled.
type Loop = func(context.Context)

// Route is an HTTP route of the client port. The server rejects cross-origin requests other than
// GET and HEAD, but it does not authenticate the client.
type Route struct {
	// Pattern is a path pattern of [http.ServeMux], without a method or host.
	Pattern string
	// Cost says how requests are charged to a tenant's traffic limit, and must be Essential or
	// Free. It applies to all routes with the same first path segment.
	Cost    Cost
	Handler http.Handler
}

// Method is a gRPC method. Several features can provide the methods of one service.
type Method struct {
	// Name is the full name, such as "/kvdpb.ShardAdmin/Status".
	Name   string
	Policy *Policy
	// Exactly one of Unary and Stream is set.
	Unary  grpc.MethodHandler
	Stream grpc.StreamHandler
}

// Unary returns a unary gRPC Method with the given full name and policy, which is served by handle.
func Unary[Req any, R interface {
	*Req
	proto.Message
}, Resp proto.Message](name string, policy Policy, handle func(context.Context, R) (Resp, error)) Method {
	call := func(ctx context.Context, req any) (any, error) { return handle(ctx, req.(R)) }
	unary := func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		req := R(new(Req))
		if err := decode(req); err != nil {
			return nil, err
		}
		return intercept(ctx, req, &grpc.UnaryServerInfo{FullMethod: name}, call)
	}
	return Method{Name: name, Policy: &policy, Unary: unary}
}

// Policies maps method names, separated by spaces, to the policy that the methods share.
type Policies map[string]*Policy

// Service returns a Method for each method of a generated gRPC service that is listed in policies.
// server must implement the generated server interface of the service.
func Service(desc *grpc.ServiceDesc, server any, policies Policies) (all []Method) {
	for names, policy := range policies {
		for name := range strings.FieldsSeq(names) {
			method := Method{Name: "/" + desc.ServiceName + "/" + name, Policy: policy}
			for _, m := range desc.Methods {
				if m.MethodName == name {
					method.Unary = func(_ any, ctx context.Context, decode func(any) error, i grpc.UnaryServerInterceptor) (any, error) {
						return m.Handler(server, ctx, decode, i)
					}
				}
			}
			for _, s := range desc.Streams {
				if s.StreamName == name {
					method.Stream = func(_ any, stream grpc.ServerStream) error { return s.Handler(server, stream) }
				}
			}
			all = append(all, method)
		}
	}
	return all
}
