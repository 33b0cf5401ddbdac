package api

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/feature"
)

// budget is the gRPC interceptor that applies a tenant's resource limits, such as its traffic
// limit, according to each method's policy. It skips methods whose handlers apply the limits
// themselves.
type budget struct {
	admit     *admission.Control
	policies  policies
	admitAuth func() error
	stopping  context.Context
}

func (b *budget) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	policy := b.policies.of(info.FullMethod)
	if policy.Cost == feature.ByHandler || policy.Cost == feature.Free || admission.Traffic.Exempt(ctx, req) {
		return handler(ctx, req)
	}
	if policy.Storage == feature.StoresAuth {
		if err := b.admitAuth(); err != nil {
			return nil, err
		}
	}
	if policy.Cost == feature.Metered {
		if err := b.admit.AwaitTraffic(ctx, messageSize(req)); err != nil {
			return nil, err
		}
	}
	if policy.Scans {
		turn, err := b.admit.Tenant.Await(ctx, admission.Scan, 1)
		if err != nil {
			return nil, err
		}
		defer turn.Release()
	}
	resp, err := handler(ctx, req)
	if bill := b.admit.Traffic(0); len(bill) > 0 {
		bill.Read(messageSize(req) + messageSize(resp))
	}
	return resp, err
}

func (b *budget) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	policy, admin := b.policies.of(info.FullMethod), admission.Traffic.Exempt(ss.Context(), nil)
	if policy.Storage == feature.StoresSnapshot {
		held, stage := admission.Request{Control: b.admit}, admission.Snapshot
		if admin {
			stage = admission.AdminSnapshot
		}
		await := func(ctx context.Context) error {
			if !admin && b.admit.Memory != nil {
				go b.admit.Memory.EvictStalledDownloads(ctx)
			}
			return held.Await(ctx, stage, 1)
		}
		if err := b.untilStopped(ss.Context(), await); err != nil {
			return err
		}
		defer held.End()
	}
	if policy.Cost == feature.Paced && !admin {
		ss = &pacedStream{ss, b}
	}
	return handler(srv, ss)
}

// untilStopped calls wait, and cancels it when the server stops.
func (b *budget) untilStopped(ctx context.Context, wait func(context.Context) error) error {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.stopping, cancel)()
	err := wait(waiting)
	if err != nil && ctx.Err() == nil {
		return rpctypes.ErrGRPCStopped
	}
	return err
}

// pacedStream throttles a stream to the traffic limit. A watch that exceeds the limit falls behind,
// as it would with a slow client.
type pacedStream struct {
	grpc.ServerStream
	budget *budget
}

func (s *pacedStream) SendMsg(m any) error {
	if err := s.pace(m); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

func (s *pacedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	return s.pace(m)
}

// pace counts a message against the tenant's traffic limit, after waiting until the limit allows
// more bytes. Watch messages without events never wait. They create or cancel a watch, or report
// progress.
func (s *pacedStream) pace(m any) error {
	b := s.budget
	_, request := m.(*pb.WatchRequest)
	response, _ := m.(*codec.Watch)
	if bill := b.admit.Traffic(0); len(bill) == 0 || request || (response != nil && len(response.Events) == 0) {
		bill.Read(messageSize(m))
		return nil
	}
	return b.untilStopped(s.Context(), func(ctx context.Context) error { return b.admit.Pace(ctx, messageSize(m)) })
}

func messageSize(m any) (bytes int) {
	switch m := m.(type) {
	case *codec.Watch:
		for _, event := range m.Events {
			bytes += len(event)
		}
		return bytes + len(m.Envelope)
	case *codec.Request:
		return len(m.Raw)
	case *codec.Reply:
		return m.Size()
	case proto.Message:
		return proto.Size(m)
	}
	return 0
}
