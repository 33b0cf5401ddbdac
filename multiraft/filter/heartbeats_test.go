package filter

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func heartbeatOf(shard, term, commit uint64) raftpb.Message {
	return raftpb.Message{Type: raftpb.Heartbeat, ShardID: shard, From: 1, To: 2, Term: term, Commit: commit}
}

// TestMostHeartbeatsOfIdleGroupAreNotSent counts the heartbeats that are sent to one follower,
// while another group keeps the connection busy.
func TestMostHeartbeatsOfIdleGroupAreNotSent(t *testing.T) {
	l := newTestHost(t).NewLink()
	start := time.Now()
	entries := raftpb.Message{Type: raftpb.Replicate, ShardID: 1, From: 1, To: 2, Term: 5}
	hinted := heartbeatOf(1, 5, 10)
	hinted.Hint = 7
	for _, step := range []struct {
		name     string
		from, to int // in tenths of a second
		m        raftpb.Message
		sent     int
	}{
		{"at first all go out", 0, 9, heartbeatOf(1, 5, 10), 10},
		{"then each fifth", 10, 29, heartbeatOf(1, 5, 10), 4},
		{"all reads do", 30, 33, hinted, 4},
		{"and change nothing", 34, 38, heartbeatOf(1, 5, 10), 1},
		{"another commit index", 39, 48, heartbeatOf(1, 5, 11), 10},
		{"is old soon", 49, 58, heartbeatOf(1, 5, 11), 2},
		{"entries", 59, 59, entries, 1},
		{"are no idle group's", 60, 69, heartbeatOf(1, 5, 11), 10},
		{"another term", 70, 79, heartbeatOf(1, 6, 11), 10},
	} {
		sent := 0
		for at := step.from; at <= step.to; at++ {
			other := raftpb.Message{Type: raftpb.ReplicateResp, ShardID: 9, To: 2}
			sent += len(l.Send(batch(start.Add(time.Duration(at)*tick), other, step.m)).Messages) - 1
		}
		require.Equal(t, step.sent, sent, step.name)
	}
	// On an otherwise idle link, no heartbeat is withheld, because silence would indicate a stall.
	l = newTestHost(t).NewLink()
	for i := range 50 {
		require.Len(t, l.Send(batch(start.Add(time.Duration(i)*tick), heartbeatOf(1, 5, 10))).Messages, 1)
	}
}

// TestIdleGroupsSendFewMessages checks that 1,000 idle groups send only about two heartbeats per
// second each. Time is simulated.
func TestIdleGroupsSendFewMessages(t *testing.T) {
	const groups, seconds = 1000, 20
	l := newTestHost(t).NewLink()
	now := time.Now()
	sent := 0
	for i := range (seconds + 1) * 10 {
		var all []raftpb.Message
		for shard := range uint64(groups) {
			all = append(all, heartbeatOf(shard+1, 5, 10))
		}
		if got := l.Send(batch(now, all...)).Messages; i >= 10 {
			sent += len(got)
		}
		now = now.Add(tick)
	}
	require.LessOrEqual(t, sent, groups*seconds*21/10, "messages in %d seconds for %d groups", seconds, groups)
	require.Len(t, l.heartbeats, groups)
	// The link eventually forgets groups that no longer send heartbeats.
	for range sweepElections + 1 {
		now = now.Add(election)
		l.Send(batch(now, heartbeatOf(1, 5, 10)))
	}
	require.Len(t, l.heartbeats, 1)
}

// TestReceiverRedeliversLastHeartbeatsOnceWhenSenderFallsSilent checks which messages are replayed
// when a member falls silent.
func TestReceiverRedeliversLastHeartbeatsOnceWhenSenderFallsSilent(t *testing.T) {
	start := time.Now()
	at := func(tenths int) time.Time { return start.Add(time.Duration(tenths) * tick) }
	h := newTestHost(t)
	hear := func(member uint64, all []raftpb.Message, now time.Time) {
		h.recordHeartbeats(Batch{Messages: all, Member: member, Now: now})
	}
	hinted := heartbeatOf(9, 4, 10)
	hinted.Hint = 1
	answer := raftpb.Message{Type: raftpb.HeartbeatResp, ShardID: 2, From: 7, To: 8, Term: 3}
	hear(5, []raftpb.Message{heartbeatOf(1, 4, 10), answer, hinted, heartbeatOf(100, 4, 10),
		{Type: raftpb.ReplicateResp, ShardID: 3, From: 1, To: 2, Term: 3}}, at(0))
	hear(6, []raftpb.Message{heartbeatOf(4, 5, 10)}, at(1))
	require.Empty(t, h.Due(at(1)))
	require.ElementsMatch(t, []raftpb.Message{heartbeatOf(1, 4, 0), answer}, h.Due(at(2)),
		"both, without a commit index; nothing else, and of no shard that does not run here")
	require.Equal(t, []raftpb.Message{heartbeatOf(4, 5, 0)}, h.Due(at(3)), "the other member's")
	require.Empty(t, h.Due(at(4)), "once in a silence")
	hear(5, []raftpb.Message{heartbeatOf(1, 4, 11)}, at(9))
	require.Len(t, h.Due(at(11)), 2, "both again")
	hear(5, []raftpb.Message{heartbeatOf(1, 4, 11)}, at(12))
	require.Equal(t, []raftpb.Message{heartbeatOf(1, 4, 0)}, h.Due(at(14)), "the answer is too old")
	hear(5, []raftpb.Message{answer}, at(15))
	h.Forget(2)
	require.Equal(t, []raftpb.Message{heartbeatOf(1, 4, 0)}, h.Due(at(17)), "that replica has ended")
	hear(5, nil, at(18))
	require.Empty(t, h.Due(at(28)), "after a pause of this process there is nothing to make good")
	hear(5, []raftpb.Message{answer}, at(29))
	h.ConnectionLost(5)
	require.Empty(t, h.Due(at(31)), "the member is lost")
}

// A stall of the leader's member that is too short to cause an election in a busy group must not
// cause one in an idle group. A follower campaigns after ten ticks at the earliest. Time is
// simulated, in milliseconds.
func TestShortStallCausesNoElectionInIdleGroup(t *testing.T) {
	const stallAt = 5000
	idleTicks := func(stall, phase, shift int, repeat bool) (most int) {
		l, h := newTestHost(t).NewLink(), newTestHost(t)
		base := time.Now()
		ticks := 0 // ticks of group 2's follower since its last heartbeat
		begin := stallAt + phase
		for ms := range begin + 3000 {
			now := base.Add(time.Duration(ms) * time.Millisecond)
			var got []raftpb.Message
			if ms%100 == 0 && (ms < begin || ms > begin+stall) {
				got = l.Send(batch(now, heartbeatOf(1, 5, 10), heartbeatOf(2, 5, 10))).Messages
				require.NotEmpty(t, got, "a heartbeat without any message")
				h.recordHeartbeats(batch(now, got...))
			}
			if ms%100 == shift {
				if repeat {
					got = append(got, h.Due(now)...)
				}
				ticks++
				most = max(most, ticks)
			}
			for _, m := range got {
				if m.ShardID == 2 {
					ticks = 0
				}
			}
		}
		return most
	}
	lost := 0
	for _, stall := range []int{50, 150, 250, 350, 500, 650, 800} {
		for phase := 0; phase < 600; phase += 35 { // offset of the stall in the cycle of withheld heartbeats
			for _, shift := range []int{0, 30, 60, 90} { // offset of the follower's ticks
				require.Less(t, idleTicks(stall, phase, shift, true), 10,
					"stall of %d ms after %d, ticks at %d", stall, stallAt+phase, shift)
				if idleTicks(stall, phase, shift, false) >= 10 {
					lost++
				}
			}
		}
	}
	require.NotZero(t, lost, "without repetitions some of these stalls would have cost an election")
}
