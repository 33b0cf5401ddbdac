package api

import (
	"cmp"
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// authorizer is the gRPC interceptor that checks that the caller has the permission which the
// method's policy (feature.Policy) requires.
type authorizer struct {
	*admission.Control
	policies policies
	outages  *outageGuard
}

func (a *authorizer) permissionOf(method string) *feature.Permission {
	if service, _ := serviceOf(method); selfChecking[service] {
		return feature.Unchecked
	}
	return cmp.Or(a.policies.of(method).Permission, rootOnly)
}

func (a *authorizer) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (resp any, err error) {
	r := a.permissionOf(info.FullMethod)
	switch m := req.(type) {
	case *pb.LeaseGrantRequest:
		// Run the permission check (a.call) even if this member believes that authentication is
		// disabled. The owner of the lease's shard may know of newer users and roles. In that case,
		// a.call repeats the check.
		return a.call(ctx, r, req, handler)
	case *pb.LeaseRevokeRequest:
		return a.call(ctx, &feature.Permission{Check: a.leaseCheck(ctx, m.ID)}, req, handler)
	case *pb.LeaseTimeToLiveRequest:
		return a.timeToLive(ctx, m, handler)
	case *pb.LeaseLeasesRequest:
		return a.leases(ctx, m, handler)
	}
	if r.Check == nil || (a.Auth.Off() && !r.Confirm) {
		return handler(ctx, req)
	}
	if availability(req, a.policies.of(info.FullMethod).Availability) != feature.WithQuorum {
		ctx = reqctx.AllowWithoutQuorum(ctx)
	}
	return a.call(ctx, r, req, handler)
}

// call runs the handler if the caller has the permission p, and returns the permission error
// otherwise.
func (a *authorizer) call(ctx context.Context, p *feature.Permission, req any, handler grpc.UnaryHandler) (resp any, err error) {
	run := a.Auth.Run
	if p.Confirm {
		run = a.Auth.RunConfirmed
	}
	err = run(ctx, func(c *auth.Caller) error { return p.Check(c, req) }, func(ctx context.Context) error {
		resp, err = handler(ctx, req)
		return err
	})
	if err != nil {
		return nil, err
	}
	return resp, nil
}

// queryLeases runs a lease query for any authenticated user. Only the response shows which keys are
// involved, so it is withheld unless the caller then passes mayRead, with users and roles that the
// sequencer has confirmed.
func (a *authorizer) queryLeases(ctx context.Context, req any, handler grpc.UnaryHandler, mayRead func(*auth.Caller, any) error) (any, error) {
	resp, err := a.call(ctx, feature.AnyUser, req, handler)
	if err != nil {
		return nil, err
	}
	check := func(c *auth.Caller) error {
		if err := c.User(); err != nil {
			return err
		}
		return mayRead(c, resp)
	}
	if err := a.Auth.RunConfirmed(ctx, check, doNothing); err != nil {
		return nil, err
	}
	return resp, nil
}

// leaseCheck returns a permission check that passes if the caller may write all keys that are
// attached to the lease.
func (a *authorizer) leaseCheck(ctx context.Context, lease int64) func(*auth.Caller, any) error {
	return func(c *auth.Caller, _ any) error {
		if err := c.Change(); err != nil {
			return err
		}
		if err := c.User(); err != nil || c.Root() == nil {
			return err
		}
		keys := a.Auth.KeysOf(ctx)
		if keys == nil {
			return nil
		}
		attached, err := keys(lease)
		if err != nil {
			return err
		}
		return c.WriteAll(attached)
	}
}

// timeToLive returns the keys of a lease only to a caller who may read all of them.
func (a *authorizer) timeToLive(ctx context.Context, m *pb.LeaseTimeToLiveRequest, handler grpc.UnaryHandler) (resp any, err error) {
	if a.Auth.Off() && !m.Keys {
		return handler(ctx, m)
	}
	return a.queryLeases(ctx, m, handler, func(c *auth.Caller, resp any) error {
		result, _ := resp.(*pb.LeaseTimeToLiveResponse)
		return c.ReadAll(result.GetKeys())
	})
}

// leases serves LeaseLeases. As in etcd, the caller must have read permission for the keys attached
// to every lease.
func (a *authorizer) leases(ctx context.Context, m *pb.LeaseLeasesRequest, handler grpc.UnaryHandler) (resp any, err error) {
	return a.queryLeases(ctx, m, handler, func(c *auth.Caller, resp any) error {
		keys := a.Auth.KeysOf(ctx)
		if keys == nil || c.Root() == nil {
			return nil
		}
		result, _ := resp.(*pb.LeaseLeasesResponse)
		for _, l := range result.GetLeases() {
			attached, err := keys(l.ID)
			if err != nil {
				return err
			}
			if err := c.ReadAll(attached); err != nil {
				return err
			}
		}
		return nil
	})
}

func (a *authorizer) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if info.FullMethod == pb.Lease_LeaseKeepAlive_FullMethodName {
		return handler(srv, &keepAliveStream{ServerStream: ss, authorizer: a})
	}
	if info.FullMethod == pb.Watch_Watch_FullMethodName {
		return handler(srv, a.outages.wrapWatch(ss))
	}
	r := a.permissionOf(info.FullMethod)
	if r.Check == nil {
		return handler(srv, ss)
	}
	ctx, user := ss.Context(), ""
	// If the method works without quorum, let its permission check run without quorum too. Client
	// streams are an exception: their later messages could arrive after quorum is restored, and
	// change data. TenantAdmin.Connect is a client stream but needs no quorum, because the
	// permission is checked again for each of its messages.
	entersTenant := info.FullMethod == kvdpb.TenantAdmin_Connect_FullMethodName
	if a.policies.of(info.FullMethod).Availability != feature.WithQuorum && (!info.IsClientStream || entersTenant) {
		ctx = reqctx.AllowWithoutQuorum(ctx)
	}
	remember := &feature.Permission{Confirm: r.Confirm, Check: func(c *auth.Caller, req any) error {
		user = c.Name()
		return r.Check(c, req)
	}}
	if _, err := a.call(ctx, remember, nil, func(context.Context, any) (any, error) { return nil, nil }); err != nil {
		return err
	}
	if entersTenant && user != "" {
		ss = &rootStream{ServerStream: ss, auth: a.Auth, user: user}
	}
	if info.FullMethod == pb.Maintenance_Snapshot_FullMethodName && !a.Auth.Off() {
		ss = a.wrapSnapshot(ss, r)
	}
	return handler(srv, ss)
}

// rootStream is a stream that fails at the first message received after its user has lost the root
// role. It stores the user's name, because the token can expire while the stream continues.
type rootStream struct {
	grpc.ServerStream
	auth *auth.Service
	user string
}

func (s *rootStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.auth.Rules().Named(s.user).Root()
}

// keepAliveStream checks each keep-alive. As in etcd, the caller must be allowed to write the keys
// of the lease.
type keepAliveStream struct {
	grpc.ServerStream
	authorizer *authorizer
}

func (s *keepAliveStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil || s.authorizer.Auth.Off() {
		return err
	}
	req, ok := m.(*pb.LeaseKeepAliveRequest)
	if !ok {
		return nil
	}
	check := s.authorizer.leaseCheck(s.Context(), req.ID)
	return s.authorizer.Auth.Run(s.Context(), func(c *auth.Caller) error { return check(c, nil) }, doNothing)
}

// rejectsWatch reports whether an error rejects one watch, as opposed to ending the stream.
func rejectsWatch(err error) bool {
	switch status.Code(err) {
	case codes.PermissionDenied, codes.Unauthenticated, codes.InvalidArgument:
		return true
	}
	return false
}

func doNothing(context.Context) error { return nil }
