package migrate

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/tests/cluster"
)

// Replicating a new user invalidates the replicator's auth token at the standby. The replicator
// must not log in again for each concurrent request, because each login costs the standby a
// password hash.
func TestReplicatorAvoidsRepeatedLoginsAfterUsersChange(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	old := start(ctx, t, cluster.Options{Binary: binaries.etcd})
	fresh := start(ctx, t, cluster.Options{Binary: binaries.kvd})
	plain := connect(t, old.Endpoints()...)
	var revision int64
	for i := range 200 {
		revision = must(plain.Put(ctx, fmt.Sprint("k", i), "v")).Header.Revision
	}
	must(plain.UserAdd(ctx, "root", "secret"))
	must(plain.UserGrantRole(ctx, "root", "root"))
	must(plain.AuthEnable(ctx))
	from, observer := as(t, old, "root:secret"), as(t, fresh, "root:secret")
	first := carry(ctx, t, from, observer)
	waitFor(ctx, t, "the standby has the keys", func() bool { return reached(ctx, observer) == revision })
	first.end()

	var logins atomic.Int64
	count := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		if strings.HasSuffix(method, "/Authenticate") {
			logins.Add(1)
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	to := must(clientv3.New(clientv3.Config{Endpoints: fresh.Endpoints(), Username: "root", Password: "secret", Context: ctx,
		Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(count)}}))
	t.Cleanup(func() { _ = to.Close() })
	must(from.UserAdd(ctx, "alice", "wonder"))
	revision = must(from.Put(ctx, "late", "v")).Header.Revision
	carry(ctx, t, from, to)
	waitFor(ctx, t, "the standby has the new user and key", func() bool {
		return last(observer.UserGet(ctx, "alice")) == nil && reached(ctx, observer) == revision
	})
	require.Less(t, logins.Load(), int64(20))
}
