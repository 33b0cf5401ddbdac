package api

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
)

// concurrencyServer serves etcd's Lock and Election services with etcd's own code, which puts,
// watches and deletes keys through an ordinary client.
//
// Each call gets its own client, which acts as the calling user. With a shared client, one user's
// watch could run on a stream that another user opened.
type concurrencyServer struct {
	v3lockpb.UnsafeLockServer
	v3electionpb.UnsafeElectionServer
	inner *localServices
	// stopping is canceled when the server stops.
	stopping context.Context
	// grace is how long a canceled call may take to clean up, that is, to delete the key with which
	// it queued for the lock.
	grace time.Duration
}

// advisedConn is an in-process connection that remembers the last error with status details (see
// admission.WithAdvice). etcd's client drops those details, so restoreStatus takes them from here.
type advisedConn struct {
	*localConn
	last atomic.Pointer[status.Status]
}

// Invoke implements grpc.ClientConnInterface.
func (c *advisedConn) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	err := c.localConn.Invoke(ctx, method, args, reply, opts...)
	if s := status.Convert(err); len(s.Details()) > 0 {
		c.last.Store(s)
	}
	return err
}

// unrenewedLeases is a lease client that sends no keep-alives. etcd's Lock and Election servers
// start keep-alives for the caller's lease and cancel them at once, because the caller renews the
// lease. A real client would still hold a stream and several goroutines until the call ends.
type unrenewedLeases struct{ clientv3.Lease }

// KeepAlive implements clientv3.Lease.
func (unrenewedLeases) KeepAlive(context.Context, clientv3.LeaseID) (<-chan *clientv3.LeaseKeepAliveResponse, error) {
	ended := make(chan *clientv3.LeaseKeepAliveResponse)
	close(ended)
	return ended, nil
}

// connKey is the context key of a call's *advisedConn.
type connKey struct{}

// client creates an in-process etcd client that acts as the user of the call in ctx. It also
// returns the context for the client's requests, and a cleanup function.
func (s *concurrencyServer) client(ctx context.Context) (*clientv3.Client, context.Context, func()) {
	conn := &advisedConn{localConn: s.inner.As(ctx)}
	ctx = context.WithValue(ctx, connKey{}, conn)
	wait, cancel := context.WithCancelCause(ctx)
	stopping := context.AfterFunc(s.stopping, func() { cancel(rpctypes.ErrGRPCStopped) })
	life, end := context.WithCancel(context.WithoutCancel(ctx))
	leaving := context.AfterFunc(wait, func() {
		timer := time.AfterFunc(s.grace, end)
		context.AfterFunc(life, func() { timer.Stop() })
	})
	c := clientv3.NewCtxClient(life, clientv3.WithZapLogger(zap.NewNop()))
	c.KV = clientv3.NewKVFromKVClient(pb.NewKVClient(conn), c)
	c.Lease = unrenewedLeases{clientv3.NewLeaseFromLeaseClient(pb.NewLeaseClient(conn), c, s.grace)}
	c.Watcher = clientv3.NewWatchFromWatchClient(pb.NewWatchClient(conn), c)
	return c, wait, func() {
		leaving()
		stopping()
		// The error can be ignored: Close only returns the error of the client's context.
		_ = c.Close()
		end()
		cancel(nil)
	}
}

// call runs a method of etcd's own Lock or Election server, using a client that acts as the calling
// user.
func call[Server, Req, Resp any](
	ctx context.Context, s *concurrencyServer, newServer func(*clientv3.Client) Server,
	method func(Server, context.Context, Req) (Resp, error), req Req,
) (Resp, error) {
	c, wait, done := s.client(ctx)
	defer done()
	resp, err := method(newServer(c), wait, req)
	return resp, restoreStatus(wait, err)
}

// restoreStatus converts an error of the internal client back to a gRPC status.
func restoreStatus(wait context.Context, err error) error {
	if err == nil {
		return nil
	}
	if cause := context.Cause(wait); errors.Is(cause, rpctypes.ErrGRPCStopped) {
		return cause
	}
	var e rpctypes.EtcdError
	if errors.As(err, &e) {
		if conn, ok := wait.Value(connKey{}).(*advisedConn); ok {
			if last := conn.last.Load(); last != nil && last.Message() == e.Error() {
				return last.Err()
			}
		}
		return status.Error(e.Code(), e.Error())
	}
	return err
}

// Lock implements v3lockpb.LockServer.
func (s *concurrencyServer) Lock(ctx context.Context, req *v3lockpb.LockRequest) (*v3lockpb.LockResponse, error) {
	return call(ctx, s, v3lock.NewLockServer, v3lockpb.LockServer.Lock, req)
}

// Unlock implements v3lockpb.LockServer.
func (s *concurrencyServer) Unlock(ctx context.Context, req *v3lockpb.UnlockRequest) (*v3lockpb.UnlockResponse, error) {
	return call(ctx, s, v3lock.NewLockServer, v3lockpb.LockServer.Unlock, req)
}

// Campaign implements v3electionpb.ElectionServer.
func (s *concurrencyServer) Campaign(ctx context.Context, req *v3electionpb.CampaignRequest) (*v3electionpb.CampaignResponse, error) {
	return call(ctx, s, v3election.NewElectionServer, v3electionpb.ElectionServer.Campaign, req)
}

// Proclaim implements v3electionpb.ElectionServer.
func (s *concurrencyServer) Proclaim(ctx context.Context, req *v3electionpb.ProclaimRequest) (*v3electionpb.ProclaimResponse, error) {
	return call(ctx, s, v3election.NewElectionServer, v3electionpb.ElectionServer.Proclaim, req)
}

// Leader implements v3electionpb.ElectionServer.
func (s *concurrencyServer) Leader(ctx context.Context, req *v3electionpb.LeaderRequest) (*v3electionpb.LeaderResponse, error) {
	return call(ctx, s, v3election.NewElectionServer, v3electionpb.ElectionServer.Leader, req)
}

// Resign implements v3electionpb.ElectionServer.
func (s *concurrencyServer) Resign(ctx context.Context, req *v3electionpb.ResignRequest) (*v3electionpb.ResignResponse, error) {
	return call(ctx, s, v3election.NewElectionServer, v3electionpb.ElectionServer.Resign, req)
}

// Observe implements v3electionpb.ElectionServer.
func (s *concurrencyServer) Observe(req *v3electionpb.LeaderRequest, stream grpc.ServerStreamingServer[v3electionpb.LeaderResponse]) error {
	c, wait, done := s.client(stream.Context())
	defer done()
	// Read the election's keys first, so that a missing permission is reported as an error. etcd's
	// Observe would end the stream without an error in that case.
	if _, err := c.Get(wait, string(req.Name)+"/", clientv3.WithFirstCreate()...); err != nil {
		return restoreStatus(wait, err)
	}
	err := v3election.NewElectionServer(c).Observe(req, observeStream{ServerStreamingServer: stream, ctx: wait})
	if err == nil {
		// When the server stops, it both closes the watch and cancels the context. etcd's Observe
		// returns nil if it notices the closed watch first. Return the context's error in that case
		// too.
		err = wait.Err()
	}
	if err == nil {
		// Observe also hides why its watch has ended, for example because of a migration.
		_, err = c.Get(wait, string(req.Name)+"/", clientv3.WithCountOnly())
	}
	return restoreStatus(wait, err)
}

// observeStream is an Observe stream whose context is also canceled when the server stops.
type observeStream struct {
	grpc.ServerStreamingServer[v3electionpb.LeaderResponse]
	ctx context.Context
}

// Context implements grpc.ServerStream.
func (s observeStream) Context() context.Context { return s.ctx }
