package router

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/shard"
)

// A single-shard response names the shard and its owner, whichever gateway and replica served it.
func TestSingleShardResponseIdentifiesShardAndOwner(t *testing.T) {
	w := newWorld(t, 3, "g", "p")
	for _, m := range w.members {
		for key, want := range map[string]struct{ shard, owner uint64 }{"a": {100, 1}, "h": {101, 2}, "z": {102, 3}} {
			k := []byte(key)
			put(t, m.router, key, "v")
			for _, req := range []proto.Message{
				&pb.RangeRequest{Key: k}, &pb.PutRequest{Key: k}, &pb.DeleteRangeRequest{Key: k},
				&pb.RangeRequest{Key: k, RangeEnd: append(k, 'x')},
				&pb.TxnRequest{Success: []*pb.RequestOp{op1(key), op1(key + "1")}},
			} {
				res, err := m.router.Do(context.Background(), req, nil)
				require.NoError(t, err)
				require.Equal(t, want.owner, res.Owner, "%v", req)
				require.Equal(t, want.shard, res.Shard.Shard, "%v", req)
			}
		}
		for _, req := range []proto.Message{
			&pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte("z")},
			&pb.TxnRequest{},
		} {
			res, err := m.router.Do(context.Background(), req, nil)
			require.NoError(t, err)
			require.Zero(t, res.Owner, "%v", req)
			require.Nil(t, res.Shard, "%v", req)
		}
	}
}

// A member that believes it is the owner may have a stale log, so retries also go to other members.
func TestRetriesAlternateBetweenLocalOwnerAndOtherMembers(t *testing.T) {
	w := newWorld(t, 3)
	m := w.member(1)
	var asked []uint64
	for attempt := range 4 {
		rep, member, err := m.router.shardClient.target(w.shards[100].desc, attempt)
		require.NoError(t, err)
		require.Equal(t, attempt%2 == 0, rep != nil)
		asked = append(asked, member)
	}
	require.Equal(t, []uint64{0, 2, 0, 3}, asked)
}

// Only the first attempt goes to a disconnected owner. Retries go to the other replicas.
func TestRetriesSkipDisconnectedOwner(t *testing.T) {
	w := newWorld(t, 3)
	r, d := w.member(2).router, w.shards[100].desc
	asked := func(attempts int) (members []uint64) {
		for attempt := range attempts {
			_, member, err := r.shardClient.target(d, attempt)
			require.NoError(t, err)
			members = append(members, member)
		}
		return members
	}
	require.Equal(t, []uint64{1, 3, 1, 3, 1}, asked(5))
	down := &w.member(2).link
	down.Lock()
	down.down[1] = true
	down.Unlock()
	require.Equal(t, []uint64{1, 3, 3, 3, 3}, asked(5))
	down.Lock()
	down.down[3] = true
	down.Unlock()
	require.Subset(t, []uint64{1, 3}, asked(5), "somebody is asked where nobody is connected")
}

// A member without a replica has cached an owner that is gone permanently. The new owner responds
// without a redirect, so the member must learn the new owner from that response.
func TestHashKVSucceedsWhenCachedShardOwnerIsDead(t *testing.T) {
	w := newWorld(t, 3, "m")
	put(t, w.member(1).router, "a", "a")
	want, err := w.member(1).router.HashKV(t.Context(), 0)
	require.NoError(t, err)
	asked := w.member(3)
	asked.without[100] = true
	const lost = 99
	require.True(t, asked.router.shardClient.routes.learnOwner(100, lost, 1000))
	asked.router.cfg.Connected = func(member uint64) bool { return member == 1 }
	asked.router.cfg.Mesh = meshWithout{asked.router.cfg.Mesh, lost}
	asked.setDown(lost, true)
	got, err := asked.router.HashKV(t.Context(), 0)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

type meshWithout struct {
	Mesh
	lost uint64
}

func (m meshWithout) Conn(to uint64) (*grpc.ClientConn, error) {
	if to == m.lost {
		return nil, peer.ErrNotConnected
	}
	return m.Mesh.Conn(to)
}

// A successful response updates the known owner. A late response from the previous owner costs only
// one redirect.
func TestRouteCacheLearnsShardOwnerFromResponses(t *testing.T) {
	w := newWorld(t, 3)
	gateway := w.member(3)
	gateway.without[100] = true
	sc := gateway.router.shardClient
	first := func() uint64 {
		_, member, err := sc.target(w.shards[100].desc, 0)
		require.NoError(t, err)
		return member
	}
	require.True(t, sc.routes.learnOwner(100, 1, w.epoch))
	w.setOwner(100, 2)
	gateway.setDown(1, true)
	put(t, gateway.router, "a", "v")
	require.EqualValues(t, 2, first())

	gateway.setDown(1, false)
	for range 2 { // the second redirect names an epoch that is already known
		sc.responded(100, 1)
		require.EqualValues(t, 1, first())
		require.True(t, sc.learnFrom(&shard.NotOwnerError{Shard: 100, Owner: 2, Epoch: w.epoch}))
		require.EqualValues(t, 2, first())
	}
	require.False(t, sc.learnFrom(&shard.NotOwnerError{Shard: 100, Owner: 1, Epoch: w.epoch - 1}))
}
