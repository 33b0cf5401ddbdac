package placement

import (
	"context"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// judge returns the Config.Removal safety check for the member whose ID is the argument asks. The
// check records its calls, and rejects a removal while another member is being removed.
func (c *cluster) judge(asks uint64) func(context.Context, uint64) (*Refusal, error) {
	return func(context.Context, uint64) (*Refusal, error) {
		c.mu.Lock()
		c.mu.judged = append(c.mu.judged, asks)
		c.mu.Unlock()
		if len(c.node(asks).View().Departing) > 0 {
			return &Refusal{Why: "another one leaves"}, nil
		}
		return nil, nil
	}
}

func (c *cluster) judges() []uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.judged
}

// Two member removals are requested concurrently through different members. The second removal is
// checked against the result of the first, and its rejection changes nothing.
func TestConcurrentMemberRemovalsAreSafetyCheckedOneAtATime(t *testing.T) {
	bubble(t, 5, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.current(ctx, 2)
		var wg sync.WaitGroup
		errs := make([]error, 2)
		for i := range errs {
			wg.Go(func() { _, errs[i] = c.node(uint64(2+i)).RemoveMember(ctx, uint64(4+i)) })
		}
		wg.Wait()
		refused := errs[0]
		if refused == nil {
			refused = errs[1]
		} else {
			require.NoError(t, errs[1])
		}
		require.Equal(t, codes.FailedPrecondition, status.Code(refused))
		require.ErrorContains(t, refused, "another one leaves")
		require.NoError(t, c.node(1).Barrier(ctx))
		require.Len(t, c.node(1).Members(), 4)
		owner := c.node(1).SequencerMember()
		require.Equal(t, []uint64{owner, owner}, c.judges(), "the sequencer's member judges")

		_, err := c.node(3).ForceRemoveMember(ctx, 2)
		require.NoError(t, err)
		require.Len(t, c.judges(), 2, "nobody is asked")
	})
}

// A removal that has already taken effect must not be reported as rejected.
func TestMemberRemovedDuringSafetyCheckIsReportedAsNotFound(t *testing.T) {
	bubble(t, 5, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.current(ctx, 2)
		owner := c.node(c.node(1).SequencerMember())
		owner.updates.cfg.Removal = func(ctx context.Context, id uint64) (*Refusal, error) {
			_, err := owner.ForceRemoveMember(ctx, id)
			return &Refusal{Why: "it is needed"}, err
		}
		_, err := owner.RemoveMember(ctx, owner.cfg.Member%5+1)
		require.ErrorIs(t, err, rpctypes.ErrGRPCMemberNotFound)
		require.Len(t, owner.Members(), 4)
	})
}
