package migrate

import (
	"context"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/feature/history"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/tests/cluster"
	"github.com/kvd-io/kvd/tests/internal/testcluster"
)

// loseFirstWrite loses the response to the first transaction that puts a key, and sets lost.
func loseFirstWrite(lost *atomic.Bool) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any, conn *grpc.ClientConn, call grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		err := call(ctx, method, req, reply, conn, opts...)
		txn, _ := req.(*pb.TxnRequest)
		puts := slices.ContainsFunc(txn.GetSuccess(), func(op *pb.RequestOp) bool { return op.GetRequestPut() != nil })
		if err == nil && puts && lost.CompareAndSwap(false, true) {
			return status.Error(codes.Unavailable, "connection reset")
		}
		return err
	})
}

func TestUndoIntoEtcdWritesOnceAfterLostResponse(t *testing.T) {
	t.Parallel()
	ctx := testContext(t)
	u := newUndoTarget(ctx, t, cluster.Options{Binary: binaries.etcd})
	var ops []clientv3.Op
	for i := range 200 {
		ops = append(ops, clientv3.OpPut(fmt.Sprint("app/", i), "v"))
	}
	to, before := u.commit(ops...), u.state("app/")
	until := u.commit(clientv3.OpDelete("app/", clientv3.WithPrefix()))

	var lost atomic.Bool
	lossy := testcluster.Dial(t, clientv3.Config{Endpoints: u.cluster.Endpoints(), DialOptions: []grpc.DialOption{loseFirstWrite(&lost)}})
	store := &history.Etcd{Client: lossy, Copy: history.Copy{Read: history.ReaderOf(u.Client), Newest: until}}
	req := history.RequestOf(&kvdpb.UndoRequest{Prefix: []byte("app/"), To: to, Until: until})
	req.EtcdLimits = true
	var progress *kvdpb.UndoProgress
	require.NoError(t, history.Write(ctx, store, req, func(p *kvdpb.UndoProgress) error {
		progress = p
		return nil
	}))
	require.True(t, lost.Load())
	require.Equal(t, before, u.state("app/"))
	require.Equal(t, []int64{200, until + 1, until + 2}, []int64{progress.Written, progress.First, progress.Last})
	require.Equal(t, until+2, must(u.Get(ctx, "any")).Header.Revision)
}
