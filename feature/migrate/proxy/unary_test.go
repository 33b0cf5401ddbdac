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

// Put simulates a write that times out inside the server, so that its outcome is unknown.
func (s *breaking) Put(context.Context, *etcdserverpb.PutRequest) (*etcdserverpb.PutResponse, error) {
	return nil, status.Error(codes.DeadlineExceeded, "context deadline exceeded")
}

// The proxy must convert the server's DeadlineExceeded code to etcd's timeout error. clientv3 would
// otherwise repeat a write that may have been applied.
func TestTimeoutsBehindTheProxyDoNotMakeClientsRepeatWrites(t *testing.T) {
	_, err := etcdserverpb.NewKVClient(serveFake(t, &breaking{})).Put(t.Context(), &etcdserverpb.PutRequest{Key: []byte("k")})
	require.ErrorIs(t, err, rpctypes.ErrGRPCTimeout)
}
