package router

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

func TestCrossShardTransactionBacksOffWhenRepeatedlyRejected(t *testing.T) {
	w := newWorld(t, 1, "m")
	var attempts atomic.Int64
	reject := func(m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
		if m.GetLatch() == nil {
			return &kvdpb.PartReply{}, nil
		}
		attempts.Add(1)
		return nil, shard.ErrLatchLost
	}
	for id := range w.shards {
		w.edit(id, func(s *fakeShard) { s.part = reject })
	}
	req := &pb.TxnRequest{Success: []*pb.RequestOp{op1("a"), op1("z")}}
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	_, err := w.member(1).router.TxnIf(ctx, req, func(context.Context) error { return nil })
	require.Error(t, err)
	require.Positive(t, attempts.Load())
	require.Less(t, attempts.Load(), 12+int64(time.Since(began)/maxBackoff))
}
