package filter

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/multiraft/quiesce"
)

const (
	tick     = 100 * time.Millisecond
	election = time.Second

	peerID, leaderID, lastIndex = 20, 2, 100
)

// testHost is a fake host for the filters. It has a local replica with ID 1 for every shard ID
// below 100, and all shards share the same replica state.
type testHost struct {
	*Chain
	replica Replica
	tracker quiesce.Tracker
	since   time.Time
	down    map[uint64]bool
	leaving uint64
}

func newTestHost(t *testing.T) *testHost {
	h := &testHost{replica: Replica{ID: 1, Leading: func() bool { return true }}, down: map[uint64]bool{}}
	h.Chain = NewChain(t.Context(), Config{
		Heartbeat: tick, Tick: tick, Election: election, IdleAfter: election, PreVote: true, Mesh: h,
		Silent:  func(uint64) bool { return false },
		Log:     func() Log { return h },
		Ticks:   func() uint64 { return 1 },
		Tracker: func(uint64) *quiesce.Tracker { return &h.tracker },
		Leader:  func(uint64) (uint64, uint64, bool) { return leaderID, 1, true },
		Home:    func(uint64, uint64) (uint64, bool) { return 0, false },
		Replica: func(shard uint64) *Replica {
			if shard >= 100 {
				return nil
			}
			return &h.replica
		},
	})
	return h
}

func (h *testHost) Connected(member uint64, _ peer.Channel) (time.Time, error) {
	if h.down[member] {
		return time.Time{}, peer.ErrNotConnected
	}
	return h.since, nil
}

func (h *testHost) Lost(member uint64, _ peer.Channel) bool          { return h.down[member] }
func (*testHost) Last(_, _ uint64) (uint64, error)                   { return lastIndex, nil }
func (*testHost) HoldAck(*raftpb.Message, func(raftpb.Message)) bool { return false }

func (*testHost) HoldAppend(*raftpb.Message) <-chan struct{} { return nil }
func (h *testHost) DeniesVote(m *raftpb.Message) bool        { return m.From == h.leaving }

func batch(now time.Time, all ...raftpb.Message) Batch {
	return Batch{Messages: all, Member: peerID, Now: now}
}

func TestLostAppendsAreRetriedOnce(t *testing.T) {
	h, now := newTestHost(t), time.Now()
	h.down[peerID], h.down[9] = true, true
	require.ErrorIs(t, h.NewLink().Send(batch(now,
		raftpb.Message{Type: raftpb.Replicate, ShardID: 1, From: 1, To: 6, Term: 2},
		raftpb.Message{Type: raftpb.Heartbeat, ShardID: 2, From: 1, To: 6, Term: 2},
		raftpb.Message{Type: raftpb.Replicate, ShardID: 1, From: 1, To: 6, Term: 3},
	)).Err, peer.ErrNotConnected)
	h.NewLink().SendFailed(Batch{Member: 9, Messages: []raftpb.Message{{Type: raftpb.Replicate, ShardID: 1, From: 1, To: 7, Term: 3}}})
	h.down[peerID] = false
	require.Equal(t, []raftpb.Message{{Type: raftpb.HeartbeatResp, ShardID: 1, From: 6, To: 1, Term: 3}}, h.Due(now))
	require.Empty(t, h.Due(now))
	require.Len(t, h.lost.members, 1, "the other member is still down")
}

// TestFiltersRunInTheRequiredOrder covers the cases in which the order of the filters matters.
func TestFiltersRunInTheRequiredOrder(t *testing.T) {
	now := time.Now()
	ack := raftpb.Message{Type: raftpb.ReplicateResp, ShardID: 7, From: 2, To: 1, Term: 1}

	t.Run("added responses are not replayed", func(t *testing.T) {
		h := newTestHost(t)
		require.Len(t, h.Receive(batch(now, ack)).Messages, 2, "the follower lags")
		require.Empty(t, h.Due(now.Add(silenceTicks*tick)))
	})
	t.Run("a wrong sender changes no state", func(t *testing.T) {
		h := newTestHost(t)
		own := raftpb.Message{Type: raftpb.Replicate, ShardID: 7, From: 1, To: 1, Entries: []raftpb.Entry{{Cmd: []byte("x")}}}
		require.Error(t, h.Receive(batch(now, own)).Err)
		require.Zero(t, h.Backlog.Bytes())
		require.Zero(t, h.tracker.LastHeard())
	})
	t.Run("a reconnect forgets what was sent", func(t *testing.T) {
		h := newTestHost(t)
		l := h.NewLink()
		require.Len(t, l.Send(batch(now, ack, ack)).Messages, 1)
		h.since = now
		require.Len(t, l.Send(batch(now, ack)).Messages, 1)
	})
	t.Run("an unreachable follower prevents sleep", func(t *testing.T) {
		for _, down := range []bool{false, true} {
			h := newTestHost(t)
			h.tracker.Unattended, h.down[30] = func() bool { return true }, true
			h.NewLink().Send(batch(now, heartbeatOf(7, 1, 1)))
			if down {
				h.NewLink().Send(Batch{Member: 30, Messages: []raftpb.Message{{Type: raftpb.Heartbeat, ShardID: 7, To: 3}}})
			}
			h.tracker.Received(&raftpb.Message{Type: raftpb.HeartbeatResp, From: 2, LogIndex: quiesce.SleepMark}, 100)
			h.tracker.Step(100, 5, quiesce.Leader, false)
			h.tracker.BeforeLeaderTick()
			require.Equal(t, !down, h.tracker.Asleep())
		}
	})
}

func TestFilteringSteadyRaftTrafficDoesNotAllocate(t *testing.T) {
	h, now := newTestHost(t), time.Now()
	l, entries := h.NewLink(), []raftpb.Entry{{Cmd: make([]byte, largeAppendBytes)}}
	traffic := []raftpb.Message{
		{Type: raftpb.Replicate, ShardID: 7, From: 2, To: 1, Term: 1, Entries: entries},
		{Type: raftpb.ReplicateResp, ShardID: 8, From: 2, To: 1, Term: 1, LogIndex: lastIndex},
		{Type: raftpb.Heartbeat, ShardID: 9, From: 2, To: 1, Term: 1},
	}
	buffer := make([]raftpb.Message, 0, len(traffic))
	require.Zero(t, testing.AllocsPerRun(100, func() {
		l.Send(batch(now, append(buffer, traffic...)...))
		h.Receive(batch(now, append(buffer, traffic...)...))
	}))
}

func TestReplicaBeingRemovedCannotCommitItsOwnRemoval(t *testing.T) {
	h, now := newTestHost(t), time.Now()
	for removed, delivered := range map[uint64]int{1: 0, 3: 1} {
		change := raftpb.MustMarshal(&raftpb.ConfigChange{Type: raftpb.RemoveNode, ReplicaID: removed})
		m := raftpb.Message{Type: raftpb.Propose, ShardID: 7, From: 2, To: 1, Entries: []raftpb.Entry{{Type: raftpb.ConfigChangeEntry, Cmd: change}}}
		require.Len(t, h.Receive(batch(now, m)).Messages, delivered)
	}
	for leaving, logTerm := range map[uint64]uint64{2: 0, 3: 5} {
		h.leaving = leaving
		got := h.Receive(batch(now, raftpb.Message{Type: raftpb.RequestVote, ShardID: 7, From: 2, To: 1, Term: 6, LogTerm: 5, LogIndex: 9}))
		require.Equal(t, logTerm, got.Messages[0].LogTerm)
	}
}
