package shard

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// If raft drops a lease command, the following lease commands are rejected as out of sequence. A
// new command must wait until they are proposed again. Otherwise it would be rejected too, and a
// busy shard would never catch up.
func TestNewLeaseCommandWaitsWhileDroppedCommandsAreRetried(t *testing.T) {
	g := newFakeGroup(t)
	defer g.close()
	g.addNode(newFakeSequencer(), func(c *Config) { c.waits = waits{propose: waitTimeout} })
	g.lead(g.nodes[0])
	r := g.nodes[0].replica
	until(t, "node serves", r.Serving)
	start := func(id int64) func() error {
		wait, _ := r.tenure.Load().leaseLog.Start(map[int64]*kvdpb.LeaseRecord{id: {Id: id, Ttl: 3600}}, false)
		return wait
	}
	logged := func() (seqs []uint64) {
		g.mu.Lock()
		defer g.mu.Unlock()
		for _, e := range g.mu.entries {
			if c := new(kvdpb.ShardCommand); proto.Unmarshal(e.cmd, c) == nil && c.GetLeases() != nil {
				seqs = append(seqs, c.GetLeases().GetSeq())
			}
		}
		return seqs
	}

	g.do(func() { g.mu.lose = multiraft.NotAppended })
	dropped := start(1)
	g.do(func() { g.mu.lose, g.mu.hold = 0, true })
	var commands errgroup.Group
	commands.Go(start(2))
	commands.Go(dropped)
	until(t, "the dropped command is proposed again", func() bool { return len(logged()) == 2 })
	commands.Go(func() error {
		g.commitAll()
		return nil
	})
	commands.Go(start(3))
	require.NoError(t, commands.Wait())
	require.Equal(t, []uint64{1, 0, 1, 2}, logged())
}

// stalledLog accepts proposals, and never reports an outcome.
type stalledLog struct {
	Raft
	Proposal
}

func (l stalledLog) Propose([]byte) (Proposal, error) { return l, nil }
func (stalledLog) Done() <-chan multiraft.Signal      { return nil }

func TestSlowLeaseCommandTimesOutOnlyAfterReelection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &leaseRecords{t: &tenure{ctx: t.Context(), cfg: &Config{Raft: stalledLog{}, waits: waits{propose: proposeTimeout}}}}
		outcome := make(chan error, 1)
		go func() { outcome <- s.propose(s.encode(0, nil))() }()
		time.Sleep(10 * proposeTimeout)
		require.Empty(t, outcome)
		s.reelections.Add(1)
		require.ErrorIs(t, <-outcome, context.DeadlineExceeded)
	})
}
