package codec

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/router/wire"
)

// marshal encodes v and returns a copy of the bytes. It frees the codec's buffers, as gRPC does.
func marshal(t testing.TB, v any) []byte {
	data, err := Codec{}.Marshal(v)
	require.NoError(t, err)
	defer data.Free()
	return data.Materialize()
}

func response(n int) *pb.RangeResponse {
	m := &pb.RangeResponse{Count: int64(n), More: true}
	for range n {
		m.Kvs = append(m.Kvs, &mvccpb.KeyValue{Key: []byte("key"), Value: bytes.Repeat([]byte("v"), 100), ModRevision: 7})
	}
	return m
}

func TestEncodedReplyDecodesToOriginalResponse(t *testing.T) {
	header := pb.ResponseHeader{ClusterId: 1, MemberId: 2, Revision: 3, RaftTerm: 4}
	for _, n := range []int{0, 1, 20, 100, 5000} {
		want := response(n)
		body, _ := wire.AppendBody(nil, want)
		halves := mem.BufferSlice{mem.SliceBuffer(body[:len(body)/2]), mem.SliceBuffer(body[len(body)/2:])}
		for name, reply := range map[string]*Reply{"message": {Message: want}, "bytes": {Body: halves}} {
			proto.Merge(&reply.Header, &header)
			got := &pb.RangeResponse{}
			require.NoError(t, proto.Unmarshal(marshal(t, reply), got))
			want.Header = &header
			require.True(t, proto.Equal(want, got), "%s of %d", name, n)
			want.Header = nil
		}
		chunk := &pb.RangeStreamResponse{}
		require.NoError(t, proto.Unmarshal(marshal(t, &pb.RangeStreamResponse{RangeResponse: want}), chunk))
		require.True(t, proto.Equal(want, chunk.RangeResponse))
	}
	require.Empty(t, marshal(t, &pb.RangeStreamResponse{}))
	_, err := Codec{}.Marshal(&Reply{})
	require.Error(t, err)
	_, err = Codec{}.Marshal("no message")
	require.Error(t, err)
}

func TestLargeReplyCallsSentOnceWhenBuffersAreFreed(t *testing.T) {
	for name, size := range map[string]int{"small values": 100, "large values": 30_000, "values of all sizes": 0} {
		want := response(20_000)
		if size > 10_000 {
			want.Kvs = want.Kvs[:100]
		}
		for i, kv := range want.Kvs {
			kv.Key, kv.Lease, kv.Version = fmt.Append(nil, "key", i), int64(i%2), 1
			kv.Value = bytes.Repeat([]byte("v"), size)
			if size == 0 {
				kv.Value = kv.Value[:0]
				if i%100 == 0 {
					kv.Value = bytes.Repeat([]byte("v"), i*7)
				}
			}
		}
		sent := 0
		reply := &Reply{Message: proto.Clone(want), Sent: func() { sent++ }}
		reply.Header.Revision = 3
		data, err := Codec{}.Marshal(reply)
		require.NoError(t, err)
		require.Greater(t, data.Len(), longReply)
		require.Zero(t, sent, name)
		got := &pb.RangeResponse{}
		require.NoError(t, proto.Unmarshal(data.Materialize(), got))
		data.Free()
		require.Equal(t, 1, sent, name)

		for _, n := range []int{1, 90} {
			data, err = Codec{}.Marshal(&Reply{Message: response(n), Sent: func() { sent++ }})
			require.NoError(t, err)
			data.Free()
			require.Equal(t, 2, sent, "%d keys", n)
			sent--
		}
		want.Header = &reply.Header
		require.True(t, proto.Equal(want, got), name)
	}
}

func TestPreEncodedWatchEventsDecodeAsOneResponse(t *testing.T) {
	want := &pb.WatchResponse{Header: &pb.ResponseHeader{Revision: 5}, WatchId: 3}
	envelope, err := proto.Marshal(want)
	require.NoError(t, err)
	for _, size := range []int{10, 3000, 100000} {
		m := &Watch{Envelope: envelope}
		want.Events = nil
		for range 2 {
			ev := &mvccpb.Event{Kv: &mvccpb.KeyValue{Key: []byte("k"), Value: make([]byte, size)}}
			encoded, err := proto.Marshal(&pb.WatchResponse{Events: []*mvccpb.Event{ev}})
			require.NoError(t, err)
			m.Events = append(m.Events, encoded)
			want.Events = append(want.Events, ev)
		}
		got := &pb.WatchResponse{}
		require.NoError(t, proto.Unmarshal(marshal(t, m), got))
		require.True(t, proto.Equal(want, got))
	}
}

func TestDecodedRequestSurvivesReuseOfGRPCBuffers(t *testing.T) {
	for _, size := range []int{10, 500, 5000, 2 << 20} {
		raw, err := proto.Marshal(&pb.PutRequest{Key: []byte("k"), Value: bytes.Repeat([]byte("v"), size)})
		require.NoError(t, err)
		pool := mem.DefaultBufferPool()
		for name, data := range map[string]mem.BufferSlice{
			"one":  {mem.Copy(raw, pool)},
			"many": {mem.Copy(raw[:3], pool), mem.Copy(raw[3:], pool)},
		} {
			m := &pb.PutRequest{}
			req := &Request{Message: m}
			require.NoError(t, Codec{}.Unmarshal(data, req), name)
			plain := &pb.PutRequest{}
			require.NoError(t, Codec{}.Unmarshal(data, plain), name)
			// Simulate gRPC reusing the buffers for other data.
			data.Free()
			for range 8 {
				b := pool.Get(len(raw))
				for i := range *b {
					(*b)[i] = 'x'
				}
				pool.Put(b)
			}
			require.Equal(t, raw, req.Raw)
			require.Equal(t, size, bytes.Count(m.Value, []byte("v")))
			require.True(t, proto.Equal(m, plain))
		}
	}
	require.Error(t, Codec{}.Unmarshal(mem.BufferSlice{mem.SliceBuffer{0xff}}, &Request{Message: &pb.PutRequest{}}))
	require.Error(t, Codec{}.Unmarshal(nil, "no message"))
}

func TestNonKVMessagesRoundTrip(t *testing.T) {
	want := &pb.StatusResponse{Version: "x", DbSize: 5, Errors: []string{string(make([]byte, 3000))}}
	got := &pb.StatusResponse{}
	require.NoError(t, Codec{}.Unmarshal(mem.BufferSlice{mem.SliceBuffer(marshal(t, want))}, got))
	require.True(t, proto.Equal(want, got))
	require.Equal(t, "proto", Codec{}.Name())
}

// FuzzRequest decodes arbitrary bytes as requests with this codec and with
// google's library.
func FuzzRequest(f *testing.F) {
	raw, _ := proto.Marshal(&pb.PutRequest{Key: []byte("k"), Value: []byte("v"), Lease: 4})
	f.Add(raw, 1)
	f.Add([]byte{0x0a, 0x80}, 0)
	f.Fuzz(func(t *testing.T, b []byte, cut int) {
		cut = min(max(cut, 0), len(b))
		data := mem.BufferSlice{mem.SliceBuffer(b[:cut]), mem.SliceBuffer(b[cut:])}
		for _, m := range []proto.Message{&pb.RangeRequest{}, &pb.PutRequest{}, &pb.DeleteRangeRequest{}, &pb.TxnRequest{}, &pb.WatchRequest{}} {
			theirs := m.ProtoReflect().New().Interface()
			errTheirs, errOurs := proto.Unmarshal(b, theirs), Codec{}.Unmarshal(data, m)
			if (errTheirs == nil) != (errOurs == nil) {
				t.Fatalf("%T: %v, google: %v", m, errOurs, errTheirs)
			}
			if errOurs == nil && !proto.Equal(m, theirs) {
				t.Fatalf("%T: %v, google: %v", m, m, theirs)
			}
		}
	})
}
