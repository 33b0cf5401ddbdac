package router

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/kvd-io/kvd/auth"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/mvcc/writers"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router/link"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/coordinator"
	"github.com/kvd-io/kvd/shard/ownership"
)

// In a groupWorld, a transaction's revision is the ID of the member that coordinated it.
const (
	bySequencer = 1
	byOwner     = 2
)

// groupWorld has three members with coordinators. Member 2 owns both shards, and member 3 is the
// gateway.
type groupWorld struct {
	*world
	// large makes the transaction unfit for evaluation in a group.
	large bool
	// resume, if set, delays all requests for revisions until it is closed.
	resume chan struct{}

	state sync.Mutex
	// stageErrors are the results of the first Stage steps in shard 100.
	stageErrors []error
	// auths has the auth version of each group, and batch is the last part that was staged.
	auths []uint64
	batch command.Batch
}

type groupSequencer struct {
	ownership.Sequencer
	w      *groupWorld
	member uint64
}

func (groupSequencer) TryCurrent() (ownership.Grant, bool) { return ownership.Grant{}, false }

func (s groupSequencer) Allocate(_ context.Context, _ int, auth uint64) (ownership.Grant, error) {
	if s.w.resume != nil {
		<-s.w.resume
	}
	s.w.state.Lock()
	defer s.w.state.Unlock()
	s.w.auths = append(s.w.auths, auth)
	return ownership.Grant{First: int64(s.member)}, nil
}

func withGroups(t *testing.T, test func(*testing.T, *groupWorld)) {
	synctest.Test(t, func(t *testing.T) {
		w := &groupWorld{}
		w.world = newWorldWith(t, 3, func(c *Config) {
			c.Sequencer, c.SequencerMember = groupSequencer{w: w, member: c.Member}, func() uint64 { return bySequencer }
			c.AuthOff = func() bool { return false }
		}, "m")
		for _, s := range w.shards {
			s.owner = byOwner
			s.part = func(m *kvdpb.PartRequest) (*kvdpb.PartReply, error) { return w.respond(s.desc, m) }
		}
		test(t, w)
	})
}

func (w *groupWorld) respond(d *kvdpb.Descriptor, m *kvdpb.PartRequest) (reply *kvdpb.PartReply, err error) {
	w.state.Lock()
	defer w.state.Unlock()
	reply = &kvdpb.PartReply{FirstKey: d.Start, Values: []*kvdpb.PartValue{{}}}
	switch {
	case m.GetAcquire() != nil:
		for range m.GetAcquire().Txns {
			reply.Txns = append(reply.Txns, &kvdpb.GroupTxnReply{})
		}
	case m.GetStage() != nil && d.Shard == 100 && len(w.stageErrors) > 0:
		err, w.stageErrors = w.stageErrors[0], w.stageErrors[1:]
	case m.GetStage() != nil:
		reply.Outcome, err = kvdpb.PartReply_STAGED, w.batch.Decode(m.GetStage().Writes.Batch)
	case m.GetInquire() != nil:
		reply.Outcome = kvdpb.PartReply_ABORTED
	}
	return reply, err
}

func (w *groupWorld) commit(ctx context.Context) (revision int64, _ error) {
	defer synctest.Wait()
	req := &pb.TxnRequest{Success: []*pb.RequestOp{op1("z"), op1("a")}}
	if w.large {
		req.Failure = []*pb.RequestOp{{Request: &pb.RequestOp_RequestRange{RequestRange: &pb.RangeRequest{Key: []byte("a"), Revision: 1}}}}
	}
	resp, err := w.member(3).router.Txn(ctx, req)
	return resp.GetHeader().GetRevision(), err
}

func (w *groupWorld) requireCommit(ctx context.Context, by int64) {
	w.t.Helper()
	revision, err := w.commit(ctx)
	require.NoError(w.t, err)
	require.Equal(w.t, by, revision)
}

func TestCoordinatorDependsOnOwners(t *testing.T) {
	for _, c := range []struct {
		spread, large, refused bool
		by                     int64
	}{
		{by: byOwner},
		{large: true, by: byOwner},
		{spread: true, by: bySequencer},
		{spread: true, large: true, by: bySequencer},
		{refused: true, by: bySequencer},
		{refused: true, large: true, by: bySequencer},
	} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			withGroups(t, func(t *testing.T, w *groupWorld) {
				if c.spread {
					w.setOwner(100, 3)
				}
				w.large = c.large
				if c.refused {
					w.stageErrors = []error{shard.ErrLatchLost}
				}
				writer := writers.Writer{User: "alice"}
				w.requireCommit(auth.Exempt(writers.As(t.Context(), writer)), c.by)
				require.EqualValues(t, uint64(ownership.AuthExempt), w.auths[len(w.auths)-1])
				require.Equal(t, writer.Append(nil), w.batch.Txns[0].Writer)
			})
		})
	}
}

func TestSequencerCoordinatesForAWhileAfterOwnersWereSpread(t *testing.T) {
	withGroups(t, func(t *testing.T, w *groupWorld) {
		w.setOwner(100, 3)
		w.requireCommit(t.Context(), bySequencer)
		w.setOwner(100, byOwner)
		w.requireCommit(t.Context(), bySequencer)
		time.Sleep(spreadMemory)
		w.requireCommit(t.Context(), byOwner)
	})
}

func TestGroupWithUnknownOutcomeIsNotRepeated(t *testing.T) {
	for _, large := range []bool{false, true} {
		withGroups(t, func(t *testing.T, w *groupWorld) {
			w.large, w.stageErrors = large, []error{&shard.AmbiguousError{Cause: shard.ErrClosed}}
			_, err := w.commit(t.Context())
			requireStatus(t, rpctypes.ErrGRPCTimeoutDueToLeaderFail, err)
			require.Len(t, w.auths, 1)
		})
	}
}

func TestStepErrorsAreClassified(t *testing.T) {
	ambiguous := &shard.AmbiguousError{Cause: link.ErrTooLarge}
	require.False(t, isTooLarge(ambiguous) || hadNoEffect(ambiguous))
	for want, errs := range map[coordinator.Delivery][]error{
		coordinator.Unknown: {ambiguous, link.ErrConnectionLost, link.ErrFrame, context.Canceled, endOf(shard.ErrClosed)},
		coordinator.NotSent: {peer.ErrNotConnected, peer.ErrBacklog},
		coordinator.Refused: {&shard.NotOwnerError{}, shard.ErrLatchLost, link.ErrNoReplica, peer.ErrFrameTooLarge},
		coordinator.Failed:  {rpctypes.ErrGRPCRequestTooManyRequests, &shard.CorruptError{}},
	} {
		for _, err := range errs {
			require.Equal(t, want, owners{}.Delivery(err), err)
		}
	}
}

// A client may repeat a write that was rejected. So if the query for a commit's outcome is
// rejected, the client must see an unknown outcome and not that rejection.
func TestUnknownCommitOutcomeIsNotReportedAsRejection(t *testing.T) {
	for _, refusal := range []error{rpctypes.ErrGRPCRequestTooManyRequests, rpctypes.ErrTooManyRequests} {
		requireStatus(t, rpctypes.ErrGRPCTimeoutDueToLeaderFail, clientError(&shard.AmbiguousError{Cause: refusal}))
	}
}
