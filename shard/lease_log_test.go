package shard

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/lessor"
)

// After a failed checkpoint, keep-alives are still served from memory without waiting for the log.
func TestLeaseKeepAliveSucceedsAfterFailedCheckpoint(t *testing.T) {
	g := newFakeGroup(t)
	defer g.close()
	g.addNode(newFakeSequencer(), func(c *Config) { c.waits = waits{propose: waitTimeout} })
	g.lead(g.nodes[0])
	r := g.nodes[0].replica
	until(t, "node serves", r.Serving)
	const count = 2*lessor.MaxChanges + 1
	var grants errgroup.Group
	for id := range int64(count) {
		grants.Go(func() error {
			_, err := r.Lease(t.Context(), &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_Grant{Grant: &kvdpb.LeaseGrant{Id: id + 1, Ttl: 3600, Nonce: 1}}})
			return err
		})
	}
	require.NoError(t, grants.Wait())

	s := r.tenure.Load().lessor
	var before int
	g.do(func() { g.mu.hold, before = true, len(g.mu.entries) })
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	noted := make(chan error, 1)
	go func() {
		_, err := s.Note(ctx, 0)
		noted <- err
	}()
	until(t, "the first checkpoints", func() bool {
		g.mu.Lock()
		defer g.mu.Unlock()
		return len(g.mu.entries) > before
	})
	cancel()
	require.ErrorIs(t, <-noted, context.Canceled)

	var others []int64
	for _, l := range s.Leases() {
		if !l.Checkpointing {
			others = append(others, l.Record.Id)
		}
	}
	require.Len(t, others, count-lessor.MaxChanges)
	wait, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for _, id := range others {
		answer, err := s.Do(wait, &kvdpb.LeaseCall{Step: &kvdpb.LeaseCall_KeepAlive{KeepAlive: id}})
		require.NoError(t, err)
		require.Equal(t, int64(3600), answer.Leases[0].Record.Ttl)
	}

	// The next checkpoint includes all leases.
	g.commitAll()
	tooMuch, err := s.Note(wait, 0)
	require.NoError(t, err)
	require.Zero(t, tooMuch)
	for _, l := range s.Leases() {
		require.Positive(t, l.Record.RemainingMs, "lease %d", l.Record.Id)
	}
}

// The time by which a merge attempt has extended leases counts against leaseSlack. The next attempt
// starts with the full leaseSlack again.
func TestLeaseExtensionIsCappedPerMergeAttempt(t *testing.T) {
	var b slackBudget
	require.Equal(t, leaseSlack, b.left(7))
	b.spend(7, time.Second)
	b.spend(7, -time.Millisecond)
	require.Equal(t, leaseSlack-time.Second, b.left(7))
	b.spend(7, leaseSlack)
	require.Zero(t, b.left(7))
	require.Equal(t, leaseSlack, b.left(8))
	b.spend(8, 0)
	require.Equal(t, leaseSlack, b.left(8))
}
