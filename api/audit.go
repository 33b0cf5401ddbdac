package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/feature"
	"github.com/kvd-io/kvd/internal/logging"
	"github.com/kvd-io/kvd/internal/reqctx"
)

// auditor writes the audit log: one line for each administrative call and each failed login. The
// policy of a gRPC method (feature.Policy.Audit) says which of its calls are logged.
type auditor struct {
	admit    *admission.Control
	policies policies
	log      *zap.Logger
	// tenant returns the current name of the tenant that this server belongs to. It is nil in the
	// host cluster.
	tenant func() string
}

// caller identifies the user who made a call, for the audit log. It must run before the call's
// handler, because the handler may invalidate the user's token.
func (a *auditor) caller(ctx context.Context) reqctx.Caller {
	if reqctx.IsAdministrator(ctx) {
		return reqctx.CallerOf(ctx)
	}
	return reqctx.Caller{User: a.admit.User(ctx), Certificate: reqctx.Certificate(ctx)}
}

// failed reports whether the audit log counts a call as failed. A login counts as failed only if
// its credentials were rejected. A login that was canceled or timed out does not count, because the
// credentials were not checked and the client learned nothing about them.
func failed(method string, err error) bool {
	if method == pb.Auth_Authenticate_FullMethodName {
		return errors.Is(err, rpctypes.ErrGRPCAuthFailed) || errors.Is(err, errLoginWithoutQuorum)
	}
	return err != nil
}

func (a *auditor) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	mode := a.policies.of(info.FullMethod).Audit
	if mode == 0 {
		return handler(ctx, req)
	}
	caller := a.caller(ctx)
	resp, err := handler(ctx, req)
	if mode != feature.AuditFailures || failed(info.FullMethod, err) {
		a.record(ctx, info.FullMethod, caller, req, err)
	}
	return resp, err
}

func (a *auditor) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	mode := a.policies.of(info.FullMethod).Audit
	if mode == 0 {
		return handler(srv, ss)
	}
	caller := a.caller(ss.Context())
	stream := &auditedStream{ServerStream: ss, ctx: reqctx.WithCaller(ss.Context(), caller)}
	record := sync.OnceFunc(func() { a.record(ss.Context(), info.FullMethod, caller, stream.request(), nil) })
	if mode == feature.AuditStart {
		stream.accepted = record
	}
	err := handler(srv, stream)
	if err != nil {
		a.record(ss.Context(), info.FullMethod, caller, stream.request(), err)
	} else if mode != feature.AuditFailures {
		record()
	}
	return err
}

// wrapKV wraps the DeleteRange and Compact handlers of a tenant, so that calls by an administrator
// of the host cluster are written to the tenant's audit log. The audit interceptor cannot do this,
// because the handlers of the KV service bypass all interceptors.
func (a *auditor) wrapKV(desc *grpc.ServiceDesc) *grpc.ServiceDesc {
	for i, m := range desc.Methods {
		if a.tenant == nil || m.MethodName != "DeleteRange" && m.MethodName != "Compact" {
			continue
		}
		desc.Methods[i].Handler = func(srv any, ctx context.Context, dec func(any) error, next grpc.UnaryServerInterceptor) (any, error) {
			if !reqctx.IsAdministrator(ctx) {
				return m.Handler(srv, ctx, dec, next)
			}
			var req any
			resp, err := m.Handler(srv, ctx, func(into any) error { req = into; return dec(into) }, next)
			if encoded, ok := req.(*codec.Request); ok {
				req = encoded.Message
			}
			a.record(ctx, "/"+desc.ServiceName+"/"+m.MethodName, a.caller(ctx), req, err)
			return resp, err
		}
	}
	return desc
}

// auditedStream remembers the first request of a stream, from which the audit log takes the target
// of the call.
type auditedStream struct {
	grpc.ServerStream
	ctx   context.Context
	first atomic.Pointer[any]
	// accepted, if not nil, is called before each response is sent. A response shows that the
	// server has accepted the call.
	accepted func()
}

// request returns the first request, or nil if none was received.
func (s *auditedStream) request() any {
	if first := s.first.Load(); first != nil {
		return *first
	}
	return nil
}

func (s *auditedStream) SendMsg(m any) error {
	if s.accepted != nil {
		s.accepted()
	}
	return s.ServerStream.SendMsg(m)
}

func (s *auditedStream) Context() context.Context { return s.ctx }

func (s *auditedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil && s.first.Load() == nil {
		s.first.Store(&m)
	}
	return err
}

func (a *auditor) record(ctx context.Context, method string, caller reqctx.Caller, req any, err error) {
	line := feature.AuditLine{Target: auditTarget(req), Omit: listsAlarms(req)}
	if a.tenant != nil {
		line.Tenant = a.tenant()
	}
	if describe := a.policies.of(method).Describe; describe != nil {
		describe(req, &line)
	}
	if line.Omit {
		return
	}
	logging.LogAudit(ctx, a.log, logging.AuditEntry{
		Action: method[strings.LastIndexByte(method, '.')+1:], Target: line.Target, Result: status.Code(err), Caller: caller, Tenant: line.Tenant,
		Permission: logging.DescribePermission(req),
	})
}

// auditTarget returns the object of a request for the audit log, such as a user, role, key range or
// member ID.
func auditTarget(req any) string {
	switch r := req.(type) {
	case *pb.AuthUserGrantRoleRequest:
		return r.User + " " + r.Role
	case *pb.AuthUserRevokeRoleRequest:
		return r.Name + " " + r.Role
	case *pb.DeleteRangeRequest:
		return fmt.Sprintf("%.100q %.100q", r.Key, r.RangeEnd)
	case *pb.CompactionRequest:
		return fmt.Sprint(r.Revision)
	case *pb.MemberAddRequest:
		return strings.Join(r.PeerURLs, ",")
	case *pb.MoveLeaderRequest:
		return fmt.Sprintf("%x", r.TargetID)
	case *pb.AlarmRequest:
		return r.Action.String() + " " + r.Alarm.String()
	case interface{ GetName() string }:
		return r.GetName()
	case interface{ GetRole() string }:
		return r.GetRole()
	case interface{ GetPrefix() []byte }:
		return string(r.GetPrefix())
	case interface{ GetShard() uint64 }:
		return fmt.Sprint(r.GetShard())
	case interface{ GetID() uint64 }:
		return fmt.Sprintf("%x", r.GetID())
	case interface{ GetMemberId() uint64 }:
		return fmt.Sprintf("%x", r.GetMemberId())
	}
	return ""
}
