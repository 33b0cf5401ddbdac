package api

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/admission"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/proto/servedby"
)

func TestResponseTrailerNamesShardOwnerIfClientAsksForIt(t *testing.T) {
	f := newFixture(t, nil)
	kv := pb.NewKVClient(f.client.ActiveConnection())
	put := func(asks bool) *kvdpb.ServedBy {
		ctx, trailer := t.Context(), metadata.MD{}
		if asks {
			ctx = metadata.NewOutgoingContext(ctx, servedby.Request())
		}
		_, err := kv.Put(ctx, &pb.PutRequest{Key: []byte("k")}, grpc.Trailer(&trailer))
		require.NoError(t, err)
		return servedby.FromTrailer(trailer)
	}
	for _, c := range []struct {
		shard *kvdpb.Descriptor
		want  *kvdpb.ServedBy
	}{
		{nil, &kvdpb.ServedBy{GatewayMemberId: 5}},
		{&kvdpb.Descriptor{Start: keyspace.Min(), End: keyspace.User([]byte("m"))}, &kvdpb.ServedBy{GatewayMemberId: 5, OwnerMemberId: 6, End: []byte("m")}},
		{&kvdpb.Descriptor{Start: keyspace.User([]byte("\x00\xff")), End: keyspace.Max()},
			&kvdpb.ServedBy{GatewayMemberId: 5, OwnerMemberId: 6, Start: []byte("\x00\xff")}},
		{&kvdpb.Descriptor{Start: keyspace.User([]byte("b")), End: keyspace.UserEnd()},
			&kvdpb.ServedBy{GatewayMemberId: 5, OwnerMemberId: 6, Start: []byte("b")}},
		{&kvdpb.Descriptor{Start: keyspace.User(bytes.Repeat([]byte("b"), 1<<20)), End: keyspace.UserEnd()}, &kvdpb.ServedBy{GatewayMemberId: 5}},
		{&kvdpb.Descriptor{Start: keyspace.UserEnd(), End: keyspace.Max()}, &kvdpb.ServedBy{GatewayMemberId: 5}},
	} {
		f.router.mu.Lock()
		f.router.shard, f.router.owner = c.shard, 6
		f.router.mu.Unlock()
		require.Nil(t, put(false))
		got := put(true)
		require.True(t, proto.Equal(c.want, got), "%v instead of %v", got, c.want)
	}
}

func TestIntersectReturnsOverlapOfTwoKeyRanges(t *testing.T) {
	for _, c := range [][6]string{
		{"", "", "", "", "", ""},
		{"b", "m", "", "", "b", "m"},
		{"", "", "b", "m", "b", "m"},
		{"b", "m", "a", "c", "b", "c"},
		{"b", "m", "c", "z", "c", "m"},
		{"b", "", "c", "", "c", ""},
	} {
		first, behind := intersect([]byte(c[0]), []byte(c[1]), []byte(c[2]), []byte(c[3]))
		require.Equal(t, c[4:], []string{string(first), string(behind)}, "%q", c)
	}
}

func TestFirstKeyIsExtractedFromRangePutDeleteAndTxn(t *testing.T) {
	key := []byte("k")
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: key}}}
	read := &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: key}}}
	drop := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
	for _, m := range []proto.Message{
		&pb.RangeRequest{Key: key}, &pb.PutRequest{Key: key}, &pb.DeleteRangeRequest{Key: key},
		&pb.TxnRequest{Compare: []*pb.Compare{{Key: key}}},
		&pb.TxnRequest{Success: []*pb.RequestOp{{}, put}},
		&pb.TxnRequest{Failure: []*pb.RequestOp{read}},
		&pb.TxnRequest{Failure: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: []*pb.RequestOp{drop}}}}}},
	} {
		require.Equal(t, key, admission.FirstKey(m), "%v", m)
	}
	require.Nil(t, admission.FirstKey(&pb.TxnRequest{}))
}
