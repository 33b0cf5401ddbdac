package placement

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAnnouncedSequencerReplacesOnlyAnEarlierOne(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster, ctx context.Context) {
		c.log.lead(1)
		c.allocate(ctx, 1, 1)
		n := c.node(1)
		applied, epoch := n.sequencer()
		other := applied%3 + 1

		n.SequencerClaimed(other, epoch)
		require.Equal(t, applied, n.SequencerMember())
		n.SequencerClaimed(other, epoch+2)
		n.SequencerClaimed(applied, epoch+1) // a late announcement
		require.Equal(t, other, n.SequencerMember())
	})
}
