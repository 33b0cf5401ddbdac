package router

import (
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// If the response to a commit is lost, the coordinator runs the transaction again only if the shard
// that decides the commit (the anchor) proves that the transaction never committed.
func TestLostCommitIsRetriedOnlyIfProvenAborted(t *testing.T) {
	const floor = 10
	for _, c := range []struct {
		name    string
		inquiry *kvdpb.PartReply
		commits int
		err     error
	}{
		{"committed", &kvdpb.PartReply{Outcome: kvdpb.PartReply_COMMITTED, Revision: 11}, 1, nil},
		{"never committed", &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED, Horizon: new(int64(floor))}, 2, nil},
		{"possibly forgotten", &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED, Horizon: new(int64(floor + 1))},
			1, rpctypes.ErrGRPCTimeoutDueToLeaderFail},
		{"anchor of an older release", &kvdpb.PartReply{Outcome: kvdpb.PartReply_ABORTED}, 1, rpctypes.ErrGRPCTimeoutDueToLeaderFail},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t, 1, "m")
			commits := 0
			respond := func(m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
				switch {
				case m.GetLatch() != nil:
					return &kvdpb.PartReply{Epoch: 1, Floor: floor, Values: []*kvdpb.PartValue{{}}}, nil
				case m.GetInquire() != nil:
					return c.inquiry, nil
				case m.GetCommit() == nil:
					return &kvdpb.PartReply{}, nil
				}
				if commits++; commits == 1 {
					return nil, &shard.AmbiguousError{Cause: shard.ErrClosed}
				}
				return &kvdpb.PartReply{Outcome: kvdpb.PartReply_COMMITTED, Revision: 11}, nil
			}
			for id := range w.shards {
				w.edit(id, func(s *fakeShard) { s.part = respond })
			}
			resp, err := w.member(1).router.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{op1("a"), op1("z")}})
			require.Equal(t, c.commits, commits)
			if c.err != nil {
				requireStatus(t, c.err, err)
				return
			}
			require.NoError(t, err)
			require.EqualValues(t, 11, resp.Header.Revision)
		})
	}
}

// A client may repeat a write that was rejected. So if the query for a commit's outcome is
// rejected, the client must see an unknown outcome and not that rejection.
func TestUnknownCommitOutcomeIsNotReportedAsRejection(t *testing.T) {
	for _, refusal := range []error{rpctypes.ErrGRPCRequestTooManyRequests, rpctypes.ErrTooManyRequests} {
		requireStatus(t, rpctypes.ErrGRPCTimeoutDueToLeaderFail, clientError(&shard.AmbiguousError{Cause: refusal}))
	}
}
