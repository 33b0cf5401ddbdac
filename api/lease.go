package api

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/admission/limit"
	"github.com/kvd-io/kvd/lease"
)

// leaseServer serves etcd's Lease service.
type leaseServer struct {
	pb.UnimplementedLeaseServer
	headers
	leases Leases
	guard  Guard
	admit  *admission.Control
	shedders
	// stopping is canceled when the server stops.
	stopping context.Context
}

// leaseBytes is the approximate disk space of a lease, as etcd counts it for the quota.
const leaseBytes = 64

// LeaseGrant implements pb.LeaseServer.
func (s *leaseServer) LeaseGrant(ctx context.Context, req *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error) {
	if err := s.guard.Change(); err != nil {
		return nil, err
	}
	if err := s.guard.Grow(ctx, leaseBytes); err != nil {
		return nil, err
	}
	if _, err := s.admit.Limit(ctx, req, 0, limit.QueueTimeout); err != nil {
		return nil, err
	}
	write := s.writes.Begin()
	l, err := s.leases.Grant(ctx, req.ID, req.TTL)
	write.End(ctx, err)
	if err != nil {
		return nil, err
	}
	return &pb.LeaseGrantResponse{Header: s.header(l.Revision), ID: l.ID, TTL: l.TTL}, nil
}

// LeaseRevoke implements pb.LeaseServer.
func (s *leaseServer) LeaseRevoke(ctx context.Context, req *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error) {
	if err := s.guard.Change(); err != nil {
		return nil, err
	}
	write, revocation := s.writes.Begin(), s.revocations.Begin()
	revision, err := s.leases.Revoke(ctx, req.ID)
	write.End(ctx, err)
	revocation.End(ctx, err)
	if err != nil {
		return nil, err
	}
	return &pb.LeaseRevokeResponse{Header: s.header(revision)}, nil
}

// LeaseTimeToLive implements pb.LeaseServer. As in etcd, a lease that does not exist has a TTL of
// -1.
func (s *leaseServer) LeaseTimeToLive(ctx context.Context, req *pb.LeaseTimeToLiveRequest) (*pb.LeaseTimeToLiveResponse, error) {
	if _, err := s.admit.Limit(ctx, req, 0, limit.QueueTimeout); err != nil {
		return nil, err
	}
	l, err := s.leases.Describe(ctx, req.ID)
	var keys [][]byte
	if err == nil && req.Keys {
		keys, err = s.leases.KeysOf(ctx, l)
	}
	switch {
	case errors.Is(err, rpctypes.ErrGRPCLeaseNotFound):
		return &pb.LeaseTimeToLiveResponse{Header: s.header(l.Revision), ID: req.ID, TTL: -1}, nil
	case err != nil:
		return nil, err
	}
	return &pb.LeaseTimeToLiveResponse{
		Header: s.header(l.Revision), ID: req.ID, TTL: int64(l.Remaining.Seconds()), GrantedTTL: l.TTL, Keys: keys,
	}, nil
}

// LeaseLeases implements pb.LeaseServer.
func (s *leaseServer) LeaseLeases(ctx context.Context, req *pb.LeaseLeasesRequest) (*pb.LeaseLeasesResponse, error) {
	if _, err := s.admit.Limit(ctx, req, 0, limit.QueueTimeout); err != nil {
		return nil, err
	}
	turn, err := s.admit.Tenant.Await(ctx, admission.Scan, 1)
	if err != nil {
		return nil, err
	}
	defer turn.Release()
	all, at, err := s.leases.List(ctx)
	if err != nil {
		return nil, err
	}
	resp := &pb.LeaseLeasesResponse{Header: s.header(at.Revision), Leases: make([]*pb.LeaseStatus, len(all))}
	for i, l := range all {
		resp.Leases[i] = &pb.LeaseStatus{ID: l.ID}
	}
	return resp, nil
}

// maxKeepAlives is how many keep-alives of one stream may run concurrently. They run concurrently
// so that a lease whose shard owner is unreachable does not block the other leases.
const maxKeepAlives = 64

// LeaseKeepAlive implements pb.LeaseServer. Responses can be out of order; each names its lease.
func (s *leaseServer) LeaseKeepAlive(stream grpc.BidiStreamingServer[pb.LeaseKeepAliveRequest, pb.LeaseKeepAliveResponse]) error {
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	defer context.AfterFunc(s.stopping, func() { cancel(rpctypes.ErrGRPCStopped) })()
	var sending sync.Mutex
	var wg sync.WaitGroup
	defer wg.Wait()
	slots := make(chan struct{}, maxKeepAlives)
	requests := make(chan *pb.LeaseKeepAliveRequest)
	go func() {
		defer close(requests)
		for {
			req, err := stream.Recv()
			if err != nil {
				if !errors.Is(err, io.EOF) {
					cancel(err)
				}
				return
			}
			select {
			case requests <- req:
			case <-ctx.Done():
				return
			}
		}
	}()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case req, ok := <-requests:
			if !ok {
				wg.Wait()
				if ctx.Err() != nil {
					return context.Cause(ctx)
				}
				return nil
			}
			select {
			case slots <- struct{}{}:
			case <-ctx.Done():
				return context.Cause(ctx)
			}
			wg.Go(func() {
				defer func() { <-slots }()
				resp, err := s.keepAlive(ctx, req.ID)
				if err == nil {
					sending.Lock()
					err = stream.Send(resp)
					sending.Unlock()
				}
				if err != nil {
					cancel(err)
				}
			})
		}
	}
}

// keepAlive renews a lease. The response has a TTL of 0 if the lease does not exist.
func (s *leaseServer) keepAlive(ctx context.Context, id int64) (*pb.LeaseKeepAliveResponse, error) {
	began := time.Now()
	l, err := s.leases.KeepAlive(ctx, id)
	// Clients count the TTL from the response, and renew after a third of it. If the call was slow,
	// for example in a failover, much of the TTL may already have passed.
	if err == nil && time.Since(began) > time.Duration(l.TTL)*time.Second/3 {
		l, err = s.leases.KeepAlive(ctx, id)
	}
	if errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		l, err = lease.Info{ID: id, Revision: l.Revision}, nil
	}
	if err != nil {
		return nil, err
	}
	return &pb.LeaseKeepAliveResponse{Header: s.header(l.Revision), ID: id, TTL: l.TTL}, nil
}
