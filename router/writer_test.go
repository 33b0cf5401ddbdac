package router

import (
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/peer"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

// The owner receives the identity of the writing client. Forwarded requests carry the identity from
// compatibility level 3 on.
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
	write := func(m uint64, level version.Level) writers.Writer {
		heard = writers.Writer{}
		r := w.member(m).router
		r.cfg.Level = func() version.Level { return level }
		_, err := r.Put(ctx, &pb.PutRequest{Key: []byte("k")})
		require.NoError(t, err)
		return heard
	}
	client := writers.Writer{Address: netip.MustParseAddr("10.0.0.7")}
	require.Equal(t, client, write(1, version.Level2), "the replica itself knows what its log knows")
	require.Equal(t, client, write(1, version.Level3))
	require.Equal(t, writers.Writer{}, write(2, version.Level2))
	require.Equal(t, client, write(2, version.Level3))
}
