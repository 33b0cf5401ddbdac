package router

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/peer"

	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/shard"
)

// The owner receives the identity of the writing client.
func TestShardOwnerReceivesIdentityOfWritingClient(t *testing.T) {
	w := newWorld(t, 2)
	var heard writers.Writer
	w.mu.Lock()
	w.shards[100].fail = func(_ uint64, req *shard.Request) error {
		heard = req.Writer
		return nil
	}
	w.mu.Unlock()
	ctx := peer.NewContext(t.Context(), &peer.Peer{Addr: &net.TCPAddr{IP: net.IPv4(10, 0, 0, 7), Port: 4711}})
	for _, gateway := range w.members {
		heard = writers.Writer{}
		_, err := gateway.router.Put(ctx, &pb.PutRequest{Key: []byte("k")})
		require.NoError(t, err)
		require.Equal(t, writers.Writer{Address: netip.MustParseAddr("10.0.0.7")}, heard)
	}
}
