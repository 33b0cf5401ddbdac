package filter

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func TestPreVoteTieIsWonByCandidateWithNewerLogOrLowerID(t *testing.T) {
	ask := func(from, term, logTerm, logIndex uint64) raftpb.Message {
		return raftpb.Message{Type: raftpb.RequestPreVote, ShardID: 7, From: from, Term: term, LogTerm: logTerm, LogIndex: logIndex}
	}
	start := time.Now()
	for _, c := range []struct {
		name         string
		ours, theirs raftpb.Message
		later        time.Duration
		wins         bool
	}{
		{"the lower replica", ask(1, 5, 4, 100), ask(2, 5, 4, 100), 0, true},
		{"the higher replica", ask(2, 5, 4, 100), ask(1, 5, 4, 100), 0, false},
		{"the longer log", ask(2, 5, 4, 101), ask(1, 5, 4, 100), 0, true},
		{"the shorter log", ask(1, 5, 4, 99), ask(2, 5, 4, 100), 0, false},
		{"the log of a later term", ask(2, 5, 4, 1), ask(1, 5, 3, 100), 0, true},
		{"another election", ask(1, 5, 4, 100), ask(2, 6, 4, 100), 0, false},
		{"another time", ask(1, 5, 4, 100), ask(2, 5, 4, 100), time.Second, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			// drops reports whether a host that has just sent one request drops another.
			h := newTestHost(t)
			drops := func(sent, received raftpb.Message, later time.Duration) bool {
				h.NewLink().Send(batch(start, sent))
				return len(h.breakTies(batch(start.Add(later), received)).Messages) == 0
			}
			require.Equal(t, c.wins, drops(c.ours, c.theirs, c.later))
			if c.later == 0 && c.ours.Term == c.theirs.Term {
				require.Equal(t, !c.wins, drops(c.theirs, c.ours, 0), "exactly one of the two requests passes")
			}
			vote := c.theirs
			vote.Type = raftpb.RequestVote
			require.False(t, drops(c.ours, vote, 0), "votes pass")
			h.Forget(7)
			require.False(t, drops(raftpb.Message{Type: raftpb.Heartbeat, ShardID: 7, From: 1, Term: 5, LogTerm: 9}, c.theirs, 0))
		})
	}
}

func TestVoteRequestBypassesLeaderLeaseOnlyIfLeaderIsUnreachable(t *testing.T) {
	h := newTestHost(t)
	h.Receive(batch(time.Now(), raftpb.Message{Type: raftpb.Heartbeat, ShardID: 7, From: leaderID, To: 1}))
	hint := func() uint64 {
		request := raftpb.Message{Type: raftpb.RequestPreVote, ShardID: 7, From: 3, To: 1}
		return h.Receive(Batch{Member: 30, Messages: []raftpb.Message{request}}).Messages[0].Hint
	}
	require.Zero(t, hint(), "the leader's member is connected")
	h.down[peerID] = true
	require.EqualValues(t, 3, hint())
}

func TestPreVoteMessagesAreDroppedIfPreVoteIsDisabled(t *testing.T) {
	h := newTestHost(t)
	h.cfg.PreVote = false
	vote := raftpb.Message{Type: raftpb.RequestVote, ShardID: 7, From: 2}
	request, response := vote, vote
	request.Type, response.Type = raftpb.RequestPreVote, raftpb.RequestPreVoteResp
	require.Equal(t, []raftpb.Message{vote}, h.Receive(batch(time.Now(), request, vote, response)).Messages)
}
