package proxy

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Put fails like a server whose internal timeout has hidden the outcome.
func (s *breaking) Put(context.Context, *etcdserverpb.PutRequest) (*etcdserverpb.PutResponse, error) {
	return nil, status.Error(codes.DeadlineExceeded, "context deadline exceeded")
}

// clientv3 would repeat the write if it got the server's code.
func TestTimeoutsBehindTheProxyDoNotMakeClientsRepeatWrites(t *testing.T) {
	_, err := etcdserverpb.NewKVClient(serveFake(t, &breaking{})).Put(t.Context(), &etcdserverpb.PutRequest{Key: []byte("k")})
	require.ErrorIs(t, err, rpctypes.ErrGRPCTimeout)
}
