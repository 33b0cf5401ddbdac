package multiraft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDroppedProposalStopsCountingAsPending(t *testing.T) {
	c := newTestCluster(t, 1, nil)
	c.group(1, 1)
	h := c.propose(1, "first").host
	require.Zero(t, h.Stats().Pending)
	_, err := h.Propose(1, []byte("dropped"))
	require.NoError(t, err)
	p, err := h.ProposeAfter(1, [][]byte{[]byte("before")}, []byte("awaited"))
	require.NoError(t, err)
	require.EqualValues(t, 2, h.Stats().Pending)
	require.Equal(t, Applied, p.Wait(c.ctx()).Kind)
	require.EqualValues(t, 1, h.Stats().Pending)
	require.Zero(t, h.counters.pending.count(h.uptime()+proposeTimeout))
}

func TestLateOutcomeDoesNotHideNewerPendingProposals(t *testing.T) {
	var p pendingProposals
	const early, late = 1500 * time.Millisecond, 1500*time.Millisecond + proposeTimeout
	p.add(early)
	p.add(late)
	p.remove(early)
	require.EqualValues(t, 1, p.count(late))
	p.remove(late)
	require.Zero(t, p.count(late))
}
