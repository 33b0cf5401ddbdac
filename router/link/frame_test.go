package link

import (
	"bytes"
	"net/netip"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/ownership"
)

func unchanged(err error) error { return err }

func TestRouterFramesSurviveEncodingRoundTrip(t *testing.T) {
	q := RequestFrame{ID: 1 << 63, Op: OpTxn, Confirm: true, Shard: 300, Timeout: 7 * time.Second, ReadRev: 1 << 40,
		Reading: ownership.Reading{SeqEpoch: 3, Reading: -4 * time.Second, MapVersion: 5, AuthVersion: 6, CompactRevision: 7}, Auth: 8, Body: []byte("body")}
	got, err := DecodeRequestFrame(AppendRequestFrame(nil, &q))
	require.NoError(t, err)
	require.Equal(t, q, got)
	for op, want := range map[OpKind]error{OpCrossTxn: nil, OpCrossTxn + 1: ErrFrame} {
		_, err = DecodeRequestFrame(AppendRequestFrame(nil, &RequestFrame{Op: op}))
		require.ErrorIs(t, err, want)
	}
	q.Parent = bytes.Repeat([]byte{7}, reqctx.ParentSpanBytes)
	whole := AppendRequestFrame(nil, &q)
	got, err = DecodeRequestFrame(whole)
	require.NoError(t, err)
	require.Equal(t, q, got)
	_, err = DecodeRequestFrame(whole[:len(whole)-len(q.Body)-1])
	require.ErrorIs(t, err, ErrFrame, "half a parent")
	q.Writer = writers.Writer{User: "alice", Address: netip.MustParseAddr("10.0.0.7")}
	written := AppendRequestFrame(nil, &q)
	require.Equal(t, byte(FrameWritten), written[0])
	require.Equal(t, whole, written[len(written)-len(whole):], "the frame behind the writer is the same")
	got, err = DecodeRequestFrame(written)
	require.NoError(t, err)
	require.Equal(t, q, got)
	for n := range len(written) - len(whole) {
		_, err = DecodeRequestFrame(written[:n])
		require.ErrorIs(t, err, ErrFrame, "cut at %d", n)
	}
	plain := RequestFrame{Op: OpRange, Body: []byte{}}
	got, err = DecodeRequestFrame(AppendRequestFrame(nil, &plain))
	require.NoError(t, err)
	require.Equal(t, plain, got)

	rep := &shard.Reply{Revision: 9, Applied: 8, Generation: 7, Put: &pb.PutResponse{}}
	r, err := DecodeReplyFrame(AppendReplyBody(AppendReplyHead(nil, 5, rep), rep))
	require.NoError(t, err)
	require.Equal(t, ReplyFrame{ID: 5, Revision: 9, Applied: 8, Generation: 7, Body: []byte{}}, r)

	f := ResolveFrame{ID: 4, Timeout: time.Second, Rev: 77, Shards: []uint64{1, 1 << 60}}
	f2, err := DecodeResolveFrame(AppendResolveFrame(nil, &f))
	require.NoError(t, err)
	require.Equal(t, f, f2)

	answers := []Resolved{
		{Resolved: shard.Resolved{Shard: 1, Generation: 2, Span: keyspace.All(), Applied: 3, Revision: 4}},
		{Resolved: shard.Resolved{Shard: 9}, Err: shard.ErrSpanMoving},
	}
	id, answers2, more, err := decodeResolveReply(AppendResolveReply(nil, 6, answers, true, unchanged))
	require.NoError(t, err)
	require.True(t, more)
	require.Equal(t, uint64(6), id)
	require.Equal(t, answers, answers2)

	id, err = decodeCancelFrame(appendCancelFrame(nil, 1<<50))
	require.NoError(t, err)
	require.Equal(t, uint64(1<<50), id)
	_, err = decodeCancelFrame(append(appendCancelFrame(nil, 1), 0))
	require.ErrorIs(t, err, ErrFrame)
}

func FuzzFrames(f *testing.F) {
	f.Add(AppendRequestFrame(nil, &RequestFrame{Op: OpPut, ReadRev: 5, Body: []byte{1}}))
	f.Add(AppendRequestFrame(nil, &RequestFrame{Op: OpPut, Parent: make([]byte, reqctx.ParentSpanBytes), Body: []byte{1}}))
	f.Add(AppendReplyHead(nil, 1, &shard.Reply{Revision: 3}))
	f.Add(AppendReplyError(nil, 1, &shard.WrongRangeError{Shard: 1, Descriptors: []*kvdpb.Descriptor{{Shard: 3}}}, unchanged))
	f.Add(AppendReplyError(nil, 1, &shard.AmbiguousError{Cause: ErrFrame}, unchanged))
	f.Add(AppendResolveFrame(nil, &ResolveFrame{Shards: []uint64{1, 2}}))
	f.Add(AppendResolveReply(nil, 1, []Resolved{{}, {Err: ErrNoReplica}}, false, unchanged))
	f.Add(appendCancelFrame(nil, 2))
	f.Fuzz(func(t *testing.T, b []byte) {
		if q, err := DecodeRequestFrame(b); err == nil {
			again, err := DecodeRequestFrame(AppendRequestFrame(nil, &q))
			require.NoError(t, err)
			require.Equal(t, q, again)
		}
		if r, err := DecodeReplyFrame(b); err == nil && r.Err != nil {
			again, err := DecodeReplyFrame(AppendReplyError(nil, r.ID, r.Err, unchanged))
			require.NoError(t, err)
			require.Equal(t, AppendError(nil, r.Err, unchanged)[0], AppendError(nil, again.Err, unchanged)[0], "the kind of error")
		}
		if q, err := DecodeResolveFrame(b); err == nil {
			again, err := DecodeResolveFrame(AppendResolveFrame(nil, &q))
			require.NoError(t, err)
			require.Equal(t, q, again)
		}
		_, _, _, _ = decodeResolveReply(b)
		_, _ = decodeCancelFrame(b)
	})
}
