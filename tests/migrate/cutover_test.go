package migrate

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	migrateclient "github.com/kvd-io/kvd/feature/migrate/client"
	"github.com/kvd-io/kvd/feature/migrate/fence"
	"github.com/kvd-io/kvd/tests/cluster"
)

// intercepted returns a client whose gRPC calls are wrapped by the function around. For a streaming
// call, around wraps only the opening of the stream.
func intercepted(t *testing.T, c *cluster.Cluster, around func(method string, call func() error) error) *clientv3.Client {
	return interceptedAs(t, clientv3.Config{Endpoints: c.Endpoints()}, around)
}

// interceptedAs is like intercepted, but takes the endpoints and the user from config.
func interceptedAs(t *testing.T, config clientv3.Config, around func(method string, call func() error) error) *clientv3.Client {
	config.Logger, config.DialOptions = zap.NewNop(), []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			return around(method, func() error { return invoke(ctx, method, req, reply, cc, opts...) })
		}),
		grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
		) (stream grpc.ClientStream, err error) {
			err = around(method, func() (err error) {
				stream, err = open(ctx, desc, cc, method, opts...)
				return err
			})
			return stream, err
		}),
	}
	client, err := clientv3.New(config)
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// TestKilledCutoverNeverLeavesBothClustersWritable checks that the source and the standby never
// both accept writes. It kills the first cutover attempt after the first gRPC call of the write
// pause, the second attempt after the second call, and so on. The last call of an attempt takes
// effect, but its response is lost. Every second attempt is then aborted and followed by more
// writes.
func TestKilledCutoverNeverLeavesBothClustersWritable(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	var lease clientv3.LeaseID
	var acknowledged *clientv3.PutResponse
	write := func() {
		lease = must(from.Grant(ctx, 600)).ID
		acknowledged = must(from.Put(ctx, "lock", fmt.Sprint(lease), clientv3.WithLease(lease)))
	}
	write()

	var paused atomic.Bool
	var callsLeft atomic.Int64
	var exit atomic.Pointer[context.CancelFunc]
	errKilled := status.Error(codes.PermissionDenied, "killed") // the replicator does not retry this code
	kill := func(method string, call func() error) error {
		switch {
		case !paused.Load():
			return call()
		case callsLeft.Load() <= 0:
			return errKilled
		case strings.HasSuffix(method, "/Status"), strings.HasSuffix(method, "/Tell"): // do not count status polls, whose number varies
			return call()
		}
		if err := call(); callsLeft.Add(-1) > 0 {
			return err
		}
		(*exit.Load())()
		return errKilled
	}
	dyingFrom, dyingTo := intercepted(t, old, kill), intercepted(t, fresh, kill)
	calls := int64(1)
	for ; ; calls++ {
		paused.Store(false)
		callsLeft.Store(calls)
		attempt, cancel := context.WithCancel(ctx)
		exit.Store(&cancel)
		_, err := open(t, dyingFrom, dyingTo).Switch(attempt, migrateclient.Turn{Client: dyingFrom, MaxPause: time.Minute, Uncompared: true, ClientsMoved: true,
			OnStep: func(s migrateclient.Step) { paused.CompareAndSwap(false, s == migrateclient.Stopping) }})
		cancel()
		require.NoError(t, ctx.Err())
		_, sourceErr := fence.Writable(ctx, from)
		_, standbyErr := fence.Writable(ctx, to)
		require.False(t, sourceErr == nil && standbyErr == nil, "both clusters accept writes after call %d", calls)
		if standbyErr == nil {
			break
		}
		require.ErrorIs(t, err, migrateclient.ErrClosed, "call %d", calls)
		if calls%2 == 0 {
			require.NoError(t, migrateclient.Abort(ctx, from, to))
			write()
		}
	}
	t.Logf("the standby opened after %d calls", calls)
	require.Greater(t, calls, int64(10))
	var switched *migrateclient.NoStandbyError
	require.ErrorAs(t, migrateclient.Abort(ctx, from, to), &switched)
	require.True(t, must(fence.Read(ctx, from)).Stands())
	require.Equal(t, acknowledged.Header.Revision, switched.Origin.Revision)
	requireSameKeys(ctx, t, from, to, acknowledged.Header.Revision)
	require.Len(t, must(to.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())).Keys, 1)
	require.Len(t, must(to.Leases(ctx)).Leases, len(must(from.Leases(ctx)).Leases))
}

// TestCutoverDoesNotQueryEveryLeaseWhileWritesArePaused checks that a cutover queries only a few
// leases while writes are paused. The standby must still get the leases that changed while
// replication was stopped, or just before the pause.
func TestCutoverDoesNotQueryEveryLeaseWhileWritesArePaused(t *testing.T) {
	t.Parallel()
	const leases = 300
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	from, to := connect(t, old.Endpoints()...), connect(t, fresh.Endpoints()...)
	grant := func(id, ttl int64) error {
		return last(etcdserverpb.NewLeaseClient(from.ActiveConnection()).LeaseGrant(ctx, &etcdserverpb.LeaseGrantRequest{ID: id, TTL: ttl}))
	}
	var granting errgroup.Group
	for id := range int64(leases) {
		granting.Go(func() error { return grant(id+1, 600) })
	}
	require.NoError(t, granting.Wait())
	must(from.Put(ctx, "k", "v"))
	first := carry(ctx, t, from, to)
	waitFor(ctx, t, "the copy is complete", func() bool { return reached(ctx, to) > 1 })
	first.end()
	must(from.Revoke(ctx, 1))
	require.NoError(t, grant(1, 900))

	var queries atomic.Int64
	counted := intercepted(t, old, func(method string, call func() error) error {
		if method == etcdserverpb.Lease_LeaseTimeToLive_FullMethodName {
			queries.Add(1)
		}
		return call()
	})
	turn := migrateclient.Turn{Client: counted, MaxPause: time.Minute, ClientsMoved: true, OnStep: func(s migrateclient.Step) {
		if s == migrateclient.Stopping {
			must(from.Revoke(ctx, 2))
			require.NoError(t, grant(leases+1, 700))
			queries.Store(0)
		}
	}}
	turned, err := open(t, counted, to).Switch(ctx, turn)
	require.NoError(t, err)
	require.True(t, turned.SourceRenews)
	require.Less(t, queries.Load(), int64(leases/10))
	require.Len(t, must(to.Leases(ctx)).Leases, leases)
	for id, ttl := range map[clientv3.LeaseID]int64{1: 900, 2: 0, 3: 600, leases + 1: 700} {
		require.Equal(t, ttl, must(to.TimeToLive(ctx, id)).GrantedTTL, "lease %d", id)
	}
}
