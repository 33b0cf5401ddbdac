package placement

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnnouncedSequencerReplacesOnlyAnEarlierOne(t *testing.T) {
	bubble(t, 3, ReadLease, func(t *testing.T, c *cluster, ctx context.Context) {
		c.allocate(ctx, 1, 1)
		n := c.node(1)
		applied, epoch := n.sequencer()
		other := applied%3 + 1

		require.False(t, n.SequencerClaimed(other, epoch))
		require.Equal(t, applied, n.SequencerMember())
		require.True(t, n.SequencerClaimed(other, epoch+2))
		require.False(t, n.SequencerClaimed(applied, epoch+1), "a late announcement")
		require.Equal(t, other, n.SequencerMember())
	})
}
