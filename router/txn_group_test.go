package router

import (
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/internal/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/version"
)

// If one member owns all shards of a transaction, the gateway sends the whole transaction to that
// member once. The gateway falls back to coordinating a two-phase commit only if that attempt
// certainly wrote nothing.
func TestFastCommitFallsBackToTwoPhaseCommitOnlyIfNothingWasWritten(t *testing.T) {
	const parallel, anchored = 7, 11
	for _, c := range []struct {
		name       string
		level      version.Level
		otherOwner bool
		refusal    error
		offers     int32
		revision   int64
		err        error
	}{
		{name: "committed", level: version.Level6, revision: parallel},
		{name: "refused", level: version.Level6, refusal: &shard.WrongRangeError{}, offers: 1, revision: anchored},
		{name: "owner gone", level: version.Level6, refusal: &shard.NotOwnerError{}, offers: 1, revision: anchored},
		{name: "response too large", level: version.Level6, refusal: link.ErrTooLarge, offers: 1, revision: anchored},
		{name: "outcome unknown", level: version.Level6, refusal: &shard.AmbiguousError{Cause: shard.ErrClosed}, offers: 1,
			err: rpctypes.ErrGRPCTimeoutDueToLeaderFail},
		{name: "two owners", level: version.Level6, otherOwner: true, revision: anchored},
		{name: "older level", level: version.Level5, revision: anchored},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := newWorld(t, 2, "m")
			var offers, commits atomic.Int32
			for id := range w.shards {
				w.edit(id, func(s *fakeShard) {
					if !c.otherOwner {
						s.owner = 1
					}
					s.part = func(m *kvdpb.PartRequest) (*kvdpb.PartReply, error) {
						if m.GetCommit() != nil {
							commits.Add(1)
						}
						return &kvdpb.PartReply{Values: []*kvdpb.PartValue{{}}, Outcome: kvdpb.PartReply_COMMITTED, Revision: anchored}, nil
					}
					s.fail = func(uint64, *shard.Request) error {
						offers.Add(1)
						return c.refusal
					}
					if c.revision == parallel {
						s.instant = &shard.Reply{Txn: &pb.TxnResponse{Succeeded: true}, Revision: parallel}
					}
				})
			}
			gateway := w.member(2).router
			gateway.cfg.Level = func() version.Level { return c.level }
			resp, err := gateway.Txn(t.Context(), &pb.TxnRequest{Success: []*pb.RequestOp{op1("z"), op1("a")}})
			require.Equal(t, c.revision == anchored, commits.Load() == 1)
			if c.revision != parallel {
				require.Equal(t, c.offers, offers.Load())
			}
			if c.err != nil {
				requireStatus(t, c.err, err)
				return
			}
			require.NoError(t, err)
			require.Equal(t, c.revision, resp.Header.Revision)
		})
	}
}
