package api

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/internal/feature/admission"
	"github.com/kvd-io/kvd/internal/remote"
)

// auditor logs one line for each administrative call and each failed login, according to the
// method's policy. A line contains names and a status code. It never contains a value, a password
// or an error text, which could quote either.
type auditor struct {
	admit    *admission.Control
	policies policies
	log      *zap.Logger
	// tenant returns the current name of this cluster; nil for the host cluster.
	tenant func() string
}

// caller must run before the handler, which may invalidate the caller's token.
func (a *auditor) caller(ctx context.Context) remote.Caller {
	if remote.IsAdministrator(ctx) {
		return remote.CallerOf(ctx)
	}
	c := remote.Caller{User: a.admit.User(ctx)}
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok && len(info.State.VerifiedChains) > 0 && len(info.State.VerifiedChains[0]) > 0 {
			c.Certificate = info.State.VerifiedChains[0][0].Subject.CommonName
		}
	}
	return c
}

func (a *auditor) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	mode := a.policies.of(info.FullMethod).Audit
	if mode == 0 {
		return handler(ctx, req)
	}
	caller := a.caller(ctx)
	resp, err := handler(ctx, req)
	if mode == feature.AuditAll || err != nil {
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
	stream := &auditedStream{ServerStream: ss, ctx: remote.WithCaller(ss.Context(), caller)}
	err := handler(srv, stream)
	var req any
	if first := stream.first.Load(); first != nil {
		req = *first
	}
	if mode == feature.AuditAll || err != nil {
		a.record(ss.Context(), info.FullMethod, caller, req, err)
	}
	return err
}

// auditedStream keeps the first request, which names the target of the call.
type auditedStream struct {
	grpc.ServerStream
	ctx   context.Context
	first atomic.Pointer[any]
}

func (s *auditedStream) Context() context.Context { return s.ctx }

func (s *auditedStream) RecvMsg(m any) error {
	err := s.ServerStream.RecvMsg(m)
	if err == nil && s.first.Load() == nil {
		s.first.Store(&m)
	}
	return err
}

func (a *auditor) record(ctx context.Context, method string, caller remote.Caller, req any, err error) {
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
	level := zap.InfoLevel
	if status.Code(err) != codes.OK {
		level = zap.WarnLevel
	}
	short := func(key, value string) zap.Field { return zap.String(key, fmt.Sprintf("%.256s", value)) }
	a.log.Log(level, remote.AuditMessage,
		zap.String("action", method[strings.LastIndexByte(method, '.')+1:]), short("target", line.Target),
		zap.Stringer("result", status.Code(err)),
		short("user", caller.User), short("certificate", caller.Certificate),
		zap.Bool("host-administrator", remote.IsAdministrator(ctx)), short("remote-addr", remote.Of(ctx)), short("tenant", line.Tenant))
}

// auditTarget names what a request acts on.
func auditTarget(req any) string {
	switch r := req.(type) {
	case *pb.AuthUserGrantRoleRequest:
		return r.User + " " + r.Role
	case *pb.AuthUserRevokeRoleRequest:
		return r.Name + " " + r.Role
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
