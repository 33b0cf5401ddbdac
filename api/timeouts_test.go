package api

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/router"
)

// failsOnce is a router that fails the first request with err, like an internal timeout that leaves
// the outcome unknown.
type failsOnce struct {
	Router
	err   error
	calls atomic.Int32
}

func (r *failsOnce) Do(ctx context.Context, req proto.Message, raw []byte) (router.Response, error) {
	if r.calls.Add(1) == 1 {
		return router.Response{}, r.err
	}
	return r.Router.Do(ctx, req, raw)
}

func TestInternalTimeoutsDoNotMakeClientsRepeatWrites(t *testing.T) {
	for _, cause := range []error{
		context.DeadlineExceeded, fmt.Errorf("shard 3: %w", context.Canceled), status.Error(codes.DeadlineExceeded, "another member"),
	} {
		r := &failsOnce{err: cause}
		f := newFixture(t, func(c *Config) { r.Router, c.Router = c.Router, r })
		_, err := f.client.Txn(t.Context()).Then(clientv3.OpPut("k", "v")).Commit()
		require.ErrorIs(t, err, rpctypes.ErrTimeout, cause)
		require.EqualValues(t, 1, r.calls.Load(), cause)
	}
}

func TestOnlyEtcdServicesConvertContextErrorsToTimeouts(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	call := func(ctx context.Context, method string) error {
		_, err := hideContextErrors(ctx, nil, &grpc.UnaryServerInfo{FullMethod: method}, func(context.Context, any) (any, error) {
			return nil, context.Canceled
		})
		return err
	}
	require.Equal(t, rpctypes.ErrGRPCTimeout, call(t.Context(), "/etcdserverpb.Lease/LeaseGrant"))
	require.Equal(t, context.Canceled, call(ended, "/etcdserverpb.Lease/LeaseGrant"))
	require.Equal(t, context.Canceled, call(t.Context(), "/kvdpb.ShardAdmin/Merge"))
}
