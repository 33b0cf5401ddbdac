package api

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/internal/feature/admission"
)

// budget charges a tenant for the calls whose handlers do not, according to the method's policy.
type budget struct {
	admit     *admission.Control
	policies  policies
	admitAuth func() error
	stopping  context.Context
	// A snapshot file is as large as the tenant's data, so each member keeps at most one for the
	// tenant's clients and one for administrators. Further downloads wait.
	clientSnapshot, adminSnapshot chan struct{}
}

func newBudget(stopping context.Context, cfg *Config, p policies) *budget {
	return &budget{
		admit: cfg.admission(), policies: p, admitAuth: cfg.Tenancy.AdmitAuth, stopping: stopping,
		clientSnapshot: make(chan struct{}, 1), adminSnapshot: make(chan struct{}, 1),
	}
}

func (b *budget) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	policy := b.policies.of(info.FullMethod)
	if policy.Cost == feature.ByHandler || policy.Cost == feature.Free || admission.Traffic.Exempt(ctx, req) {
		return handler(ctx, req)
	}
	if policy.Storage == feature.StoresAuth && b.admitAuth != nil {
		if err := b.admitAuth(); err != nil {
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
	bill := b.admit.Traffic(0)
	if len(bill) == 0 {
		return handler(ctx, req)
	}
	if policy.Cost == feature.Metered {
		if err := b.admit.AwaitTraffic(ctx, 0, messageSize(req)); err != nil {
			return nil, err
		}
	}
	resp, err := handler(ctx, req)
	bill.Read(messageSize(req) + messageSize(resp))
	return resp, err
}

func (b *budget) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	policy, admin := b.policies.of(info.FullMethod), admission.Traffic.Exempt(ss.Context(), nil)
	if policy.Storage == feature.StoresSnapshot {
		slot := b.clientSnapshot
		if admin {
			slot = b.adminSnapshot
		}
		if err := b.awaitSlot(ss.Context(), slot); err != nil {
			return err
		}
		defer func() { <-slot }()
	}
	if policy.Cost == feature.Paced && !admin {
		ss = &pacedStream{ss, b}
	}
	return handler(srv, ss)
}

func (b *budget) awaitSlot(ctx context.Context, slot chan struct{}) error {
	select {
	case slot <- struct{}{}:
		return nil
	default:
	}
	return b.admit.Tenant.Wait(ctx, admission.Scan, func(ctx context.Context) error {
		select {
		case slot <- struct{}{}:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-b.stopping.Done():
			return rpctypes.ErrGRPCStopped
		}
	})
}

// pace waits until the traffic limit allows more bytes, and charges them.
func (b *budget) pace(ctx context.Context, bytes int) error {
	if len(b.admit.Traffic(0)) == 0 {
		return nil
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.stopping, cancel)()
	err := b.admit.Pace(waiting, bytes)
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
	if w, ok := m.(*codec.Watch); ok && len(w.Events) == 0 { // a watch was created or canceled, or reports progress
		s.budget.admit.Traffic(0).Read(len(w.Envelope))
	} else if err := s.budget.pace(s.Context(), messageSize(m)); err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

func (s *pacedStream) RecvMsg(m any) error {
	if err := s.ServerStream.RecvMsg(m); err != nil {
		return err
	}
	if _, ok := m.(*pb.WatchRequest); ok { // canceling a watch must not wait
		s.budget.admit.Traffic(0).Read(messageSize(m))
		return nil
	}
	return s.budget.pace(s.Context(), messageSize(m))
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
