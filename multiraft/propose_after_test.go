package multiraft

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Raft drops proposals while leadership moves back and forth. Even so, the last command of each
// ProposeAfter call must be applied directly after the commands that precede it in the call.
func TestCommandsProposedTogetherStayAdjacentDuringLeaderChanges(t *testing.T) {
	c := newTestCluster(t, 3, nil)
	c.group(1, 3)
	var proposers sync.WaitGroup
	stop := make(chan struct{})
	for _, n := range c.nodes {
		proposers.Go(func() {
			for i := 0; ; i++ {
				select {
				case <-stop:
					return
				default:
				}
				name := fmt.Sprint(n.id, "/", i)
				p, err := n.host.ProposeAfter(1, [][]byte{[]byte("a" + name), []byte("b" + name)}, []byte("c"+name))
				waitBriefly(t, p, err)
			}
		})
	}
	for range 3 {
		leader := c.leader(1)
		before := len(leader.machine(1).commands())
		eventually(t, "more commands are applied", func() bool { return len(leader.machine(1).commands()) > before+30 })
		c.lead(1, c.other(leader), c.other(leader).id)
	}
	close(stop)
	proposers.Wait()
	commands := c.propose(1, "last").machine(1).commands()
	for i, cmd := range commands {
		if cmd[0] == 'c' {
			require.Equal(t, []string{"a" + cmd[1:], "b" + cmd[1:]}, commands[max(i-2, 0):i])
		}
	}
}

// waitBriefly waits up to 5 ms for a proposal, to pace a proposer. It does not wait longer, because
// a proposal that is lost in a leader change has no outcome for a long time.
func waitBriefly(t *testing.T, p Proposal, err error) {
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Millisecond)
	defer cancel()
	if err != nil {
		<-ctx.Done()
		return
	}
	p.Wait(ctx)
}

// ProposeAfter relies on Dragonboat taking proposals from their queue only under the lock that
// BetweenSteps holds.
func TestProposalIsNotAppliedWhileRaftProcessingOfReplicaIsPaused(t *testing.T) {
	c := newTestCluster(t, 1, nil)
	c.group(1, 1)
	n := c.propose(1, "first")
	var p Proposal
	n.host.replica(1).inside.Load().BetweenSteps(func() {
		var err error
		p, err = n.host.Propose(1, []byte("second"))
		require.NoError(t, err)
		never(t, "the proposal is applied", 100*time.Millisecond, func() bool { return len(n.machine(1).commands()) > 1 })
	})
	require.Equal(t, Applied, p.Wait(c.ctx()).Kind)
}
