package shard

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/mvcc/keyspace"
)

func TestRequestsAboveAdmissionLimitsAreRejected(t *testing.T) {
	r, seq, _ := single(t, func(c *Config) {
		c.Limits.Writes, c.Limits.WriteBytes, c.Limits.Reads = 3, 1000, 2
	})
	seq.set(func() { seq.mu.held = make(chan struct{}) })
	var answers []<-chan answer
	for i := range 3 {
		answers = append(answers, call(r, putReq(fmt.Sprint(i), "v")))
	}
	require.ErrorIs(t, (<-call(r, putReq("4", "v"))).err, rpctypes.ErrGRPCRequestTooManyRequests)
	for i := range 2 {
		answers = append(answers, call(r, getReq(fmt.Sprintf("r%d", i))))
	}
	require.ErrorIs(t, (<-call(r, getReq("r"))).err, rpctypes.ErrGRPCRequestTooManyRequests)
	seq.set(func() { close(seq.mu.held); seq.mu.held = nil })
	for _, a := range answers {
		await(t, a)
	}
	// The size limit admits one large request, but not two at once.
	seq.set(func() { seq.mu.held = make(chan struct{}) })
	large := call(r, putReq("large", string(make([]byte, 2000))))
	require.ErrorIs(t, (<-call(r, putReq("x", "v"))).err, rpctypes.ErrGRPCRequestTooManyRequests)
	seq.set(func() { close(seq.mu.held); seq.mu.held = nil })
	await(t, large)
	await(t, call(r, putReq("x", "v")))
}

func TestWriteTransactionCanReadAtOlderRevision(t *testing.T) {
	r, seq, _ := single(t, nil)
	await(t, call(r, putReq("a", "1")))
	await(t, call(r, putReq("a", "2")))
	// A transaction that writes and reads an older revision.
	txn := func(rev int64) *Request {
		return &Request{Txn: &pb.TxnRequest{Success: []*pb.RequestOp{
			{Request: &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte("b"), Value: []byte("x")}}},
			{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a"), Revision: rev}}},
		}}}
	}
	reply := await(t, call(r, txn(2)))
	require.Equal(t, "1", string(reply.Txn.Responses[1].GetResponseRange().Kvs[0].Value))
	require.Equal(t, int64(4), reply.Revision)
	require.ErrorIs(t, (<-call(r, txn(9))).err, rpctypes.ErrGRPCFutureRev)
	seq.set(func() { seq.mu.compact = 3 })
	require.ErrorIs(t, (<-call(r, txn(2))).err, rpctypes.ErrGRPCCompacted)
}

func TestRequestsOutsideTheShardAreRejected(t *testing.T) {
	half := wholeShard()
	half.End = keyspace.User([]byte("m"))
	r, _, _ := single(t, func(c *Config) { c.Descriptor = half })
	for _, req := range []*Request{putReq("m", "1"), getReq("z"), listReq("a", "n"),
		{Delete: &pb.DeleteRangeRequest{Key: []byte("a"), RangeEnd: []byte{0}}}} {
		var wrong *WrongRangeError
		require.ErrorAs(t, (<-call(r, req)).err, &wrong)
		require.True(t, proto.Equal(half, wrong.Descriptors[0]))
	}
	await(t, call(r, putReq("l", "1")))
	await(t, call(r, listReq("a", "m")))
	// Every shard accepts an empty range.
	require.Zero(t, await(t, call(r, listReq("z", "a"))).Range.Count)
}
