package router

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/memlimit"
	"github.com/kvd-io/kvd/shard"
)

var errWaitForTurn = errors.New("wait for a turn")

// turnTaker is a fake admission controller. It makes a request that skips keys wait until the test
// admits or rejects it through the channel turn.
type turnTaker struct {
	turn    chan error
	hasTurn bool
	ended   chan error
}

func (a *turnTaker) Take(s memlimit.Size) error {
	if s.Skipped > 0 && !a.hasTurn {
		return errWaitForTurn
	}
	return nil
}

func (a *turnTaker) Done(err error) bool {
	if errors.Is(err, errWaitForTurn) {
		return true
	}
	a.ended <- err
	return false
}

func (a *turnTaker) Await(context.Context) error {
	a.hasTurn = true
	return <-a.turn
}

// The gateway cannot see how many keys a compare scans on another member, so the owner must apply
// admission control to the forwarded request.
func TestOwnerAppliesAdmissionControlToLargeForwardedScans(t *testing.T) {
	w := newWorld(t, 2)
	turn, ended, attempts := make(chan error), make(chan error, 4), make(chan error, 4)
	w.members[0].router.cfg.Bulk = func(proto.Message, int) memlimit.Admitted { return &turnTaker{turn: turn, ended: ended} }
	skipped := 100
	w.shards[100].fail = func(_ uint64, req *shard.Request) error {
		reading := memlimit.Read(req.Ctx)
		err := reading.Skip(1, skipped)
		attempts <- err
		return err
	}
	result := make(chan error, 1)
	compare := func() {
		txn := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte("a"), RangeEnd: []byte("z"), TargetUnion: &pb.Compare_Version{}}}}
		_, err := w.members[1].router.Do(t.Context(), txn, nil)
		result <- err
	}

	compare()
	require.NoError(t, errors.Join(<-result, <-attempts, <-ended), "a small request needs no turn")

	skipped = 1 << 20
	go compare()
	require.ErrorIs(t, <-attempts, errWaitForTurn)
	require.Empty(t, attempts, "it waits for its turn")
	turn <- nil
	require.NoError(t, errors.Join(<-result, <-attempts, <-ended))

	go compare()
	require.ErrorIs(t, <-attempts, errWaitForTurn)
	turn <- context.DeadlineExceeded
	require.ErrorContains(t, <-result, "too many requests")
	require.Error(t, <-ended)
}
