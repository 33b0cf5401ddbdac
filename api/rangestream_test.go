package api

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/shard/ownership"
)

// outdatedStream is a router whose RangeStream sends the keys of one shard and then fails with
// ErrOldAuth, as if the next shard's owner knew of newer users and roles.
type outdatedStream struct{ *fakeRouter }

func (outdatedStream) RangeStream(_ context.Context, _ *pb.RangeRequest, send func(*pb.RangeResponse) error) error {
	if err := send(&pb.RangeResponse{Kvs: []*mvccpb.KeyValue{{Key: []byte("a")}}}); err != nil {
		return err
	}
	return ownership.ErrOldAuth
}

func TestRangeStreamSendsNoKeyTwiceWhenPermissionsChange(t *testing.T) {
	_, _, conn := smallTenant(t, func(c *Config) { c.Router = outdatedStream{c.Router.(*fakeRouter)} })
	stream, err := pb.NewKVClient(conn).RangeStream(t.Context(), &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")})
	require.NoError(t, err)
	_, err = stream.Recv()
	require.NoError(t, err)
	_, err = stream.Recv()
	require.Equal(t, codes.Unavailable, status.Code(err), err)
}
