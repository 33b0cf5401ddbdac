package api

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
)

// manyShards returns n fake shards of 100 keys each.
func manyShards(n int) (all []router.ShardInfo) {
	for i := range n {
		d := &kvdpb.Descriptor{Shard: uint64(i + 10), Start: keyspace.User(fmt.Appendf(nil, "k%06d", i*100)),
			End: keyspace.User(fmt.Appendf(nil, "k%06d", i*100+100))}
		for r := range uint64(3) {
			d.Replicas = append(d.Replicas, &kvdpb.Replica{Replica: r + 1, Member: 5 + r})
		}
		all = append(all, router.ShardInfo{Descriptor: d, Status: &kvdpb.ReplicaStatus{
			Shard: d.Shard, OwnerMember: 5, Epoch: 4, SizeBytes: int64(1000 + i*7%n), Keys: 100, Phase: "serving", AppliedIndex: 400, Revision: 100_000,
			Traffic: &kvdpb.Traffic{Reads: float64(i * 3 % n)},
		}})
	}
	return all
}

func TestShardListSupportsPagingSearchAndSorting(t *testing.T) {
	f := newFixture(t, nil)
	f.router.shards = manyShards(100)
	f.router.shards[70].Status = nil
	admin := kvdpb.NewShardAdminClient(f.client.ActiveConnection())
	list := func(req *kvdpb.ShardListRequest) (ids []uint64, total uint32) {
		t.Helper()
		resp, err := admin.List(t.Context(), req)
		require.NoError(t, err)
		for _, s := range resp.Shards {
			ids = append(ids, s.Id)
		}
		return ids, resp.Total
	}
	all, total := list(&kvdpb.ShardListRequest{})
	require.Len(t, all, 100)
	require.EqualValues(t, 100, total)
	for _, row := range []struct {
		req   *kvdpb.ShardListRequest
		ids   []uint64
		total uint32
	}{
		{&kvdpb.ShardListRequest{Offset: 20, Limit: 3}, []uint64{30, 31, 32}, 100},
		{&kvdpb.ShardListRequest{Offset: 98, Limit: 3}, []uint64{108, 109}, 100},
		{&kvdpb.ShardListRequest{Offset: 1 << 31, Limit: 3}, nil, 100},
		{&kvdpb.ShardListRequest{Find: []byte("k000250x")}, []uint64{12}, 1},
		{&kvdpb.ShardListRequest{Find: []byte("17")}, []uint64{17}, 1},
		{&kvdpb.ShardListRequest{Find: []byte("zebra")}, nil, 0},
		{&kvdpb.ShardListRequest{Limit: 1, Order: kvdpb.ShardListRequest_BUSIEST}, []uint64{43}, 100},
		{&kvdpb.ShardListRequest{Limit: 1, Order: kvdpb.ShardListRequest_LARGEST}, []uint64{67}, 100},
		{&kvdpb.ShardListRequest{Limit: 2, Order: kvdpb.ShardListRequest_TROUBLED}, []uint64{80, 10}, 100},
	} {
		ids, total := list(row.req)
		require.Equal(t, row.ids, ids, row.req)
		require.Equal(t, row.total, total, row.req)
	}
	_, err := admin.List(t.Context(), &kvdpb.ShardListRequest{Order: 9})
	require.Equal(t, codes.InvalidArgument, status.Code(err))
}

// BenchmarkList measures the cost of the console's shard list, excluding the queries to owners.
func BenchmarkList(b *testing.B) {
	for name, body := range map[string]string{"all": `{}`, "page": `{"limit":150}`} {
		b.Run(name, func(b *testing.B) {
			f := newFixture(b, withGateway)
			defer http.DefaultClient.CloseIdleConnections()
			f.router.shards = manyShards(1000)
			for b.Loop() {
				resp, err := http.Post("http://"+f.addr+"/v3/shardadmin/list", "application/json", strings.NewReader(body))
				if err != nil {
					b.Fatal(err)
				}
				_, _ = io.Copy(io.Discard, resp.Body)
				_ = resp.Body.Close()
			}
		})
	}
}
