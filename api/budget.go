package api

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/api/codec"
	"github.com/kvd-io/kvd/api/limit"
	"github.com/kvd-io/kvd/internal/bulk"
	"github.com/kvd-io/kvd/internal/feature"
	"github.com/kvd-io/kvd/internal/feature/admission"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/internal/remote"
)

// pacedTimeout is how long a stream waits for the traffic limit before it queues again.
const pacedTimeout = time.Hour

// budget charges a tenant for the calls whose handlers do not, according to the method's policy.
// Administrators of the host cluster are not charged, so a low limit does not slow down their
// backups.
type budget struct {
	admit     *admission.Control
	policies  policies
	admitAuth func() error
	stopping  context.Context
	// bulk may be nil. storage is used with it.
	bulk    *bulk.Bucket
	storage func() Storage
	// A snapshot file is as large as the tenant's data, so each member keeps at most one for the
	// tenant's clients and one for administrators. Further downloads wait.
	clientSnapshot, adminSnapshot chan struct{}
}

func newBudget(stopping context.Context, cfg *Config, p policies) *budget {
	return &budget{
		admit: cfg.admission(), policies: p, admitAuth: cfg.Tenancy.AdmitAuth, stopping: stopping, bulk: cfg.Tenancy.Bulk, storage: cfg.Storage,
		clientSnapshot: make(chan struct{}, 1), adminSnapshot: make(chan struct{}, 1),
	}
}

func (b *budget) interceptUnary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	policy := b.policies.of(info.FullMethod)
	if policy.Cost == feature.ByHandler || policy.Cost == feature.Free || remote.IsAdministrator(ctx) {
		return handler(ctx, req)
	}
	if policy.Storage == feature.StoresAuth && b.admitAuth != nil {
		if err := b.admitAuth(); err != nil {
			return nil, err
		}
	}
	if policy.Scans {
		done, err := b.scan(ctx)
		if err != nil {
			return nil, err
		}
		defer done()
	}
	bill := b.admit.Traffic(0)
	if len(bill) == 0 {
		return handler(ctx, req)
	}
	if policy.Cost == feature.Metered {
		if err := b.admit.Wait(ctx, bill, messageSize(req), limit.Patience); err != nil {
			return nil, err
		}
	}
	resp, err := handler(ctx, req)
	bill.Read(messageSize(req) + messageSize(resp))
	return resp, err
}

func (b *budget) interceptStream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	policy, admin := b.policies.of(info.FullMethod), remote.IsAdministrator(ss.Context())
	if policy.Storage == feature.StoresSnapshot {
		slot := b.clientSnapshot
		if admin {
			slot = b.adminSnapshot
		}
		select {
		case slot <- struct{}{}:
			defer func() { <-slot }()
		case <-ss.Context().Done():
			return status.FromContextError(ss.Context().Err()).Err()
		case <-b.stopping.Done():
			return rpctypes.ErrGRPCStopped
		}
	}
	if policy.Scans {
		done, err := b.scan(ss.Context())
		if err != nil {
			return err
		}
		defer done()
	}
	if policy.Cost == feature.Paced && !admin {
		ss = &pacedStream{ss, b}
	}
	return handler(srv, ss)
}

// pace waits until the traffic limit allows more bytes, and charges them.
func (b *budget) pace(ctx context.Context, bytes int) error {
	if len(b.admit.Traffic(0)) == 0 {
		return nil
	}
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(b.stopping, cancel)()
	for {
		err := b.admit.Limiter.Enter(waiting, b.admit.Traffic(bytes), 0, pacedTimeout)
		_, exceeded := errors.AsType[*limit.Exceeded](err)
		switch {
		case err == nil:
			return nil
		case exceeded && pause.For(waiting, limit.Patience): // the queue is full
		case ctx.Err() != nil:
			return status.FromContextError(ctx.Err()).Err()
		default:
			return rpctypes.ErrGRPCStopped
		}
	}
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
