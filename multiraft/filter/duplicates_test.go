package filter

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func TestDuplicateLargeAppendsAreDropped(t *testing.T) {
	l := newTestHost(t).NewLink()
	start := time.Now()
	big := func(shard, to, term, prev uint64) raftpb.Message {
		return raftpb.Message{Type: raftpb.Replicate, ShardID: shard, To: to, Term: term, LogIndex: prev,
			Entries: []raftpb.Entry{{Cmd: make([]byte, largeAppendBytes/2)}, {Cmd: make([]byte, largeAppendBytes/2)}}}
	}
	small := raftpb.Message{Type: raftpb.Replicate, ShardID: 2, To: 3, Term: 5, LogIndex: 10,
		Entries: []raftpb.Entry{{Cmd: make([]byte, 100)}}}
	heartbeat := raftpb.Message{Type: raftpb.Heartbeat, ShardID: 2, To: 3, Term: 5}
	for _, step := range []struct {
		name string
		at   time.Duration
		m    raftpb.Message
		sent bool
	}{
		{"the first", 0, big(2, 3, 5, 10), true},
		{"the same again", 100 * time.Millisecond, big(2, 3, 5, 10), false},
		{"a small one", 100 * time.Millisecond, small, true},
		{"a heartbeat", 100 * time.Millisecond, heartbeat, true},
		{"another shard", 100 * time.Millisecond, big(4, 3, 5, 10), true},
		{"the same after a while", 500 * time.Millisecond, big(2, 3, 5, 10), true},
		{"and again", 999 * time.Millisecond, big(2, 3, 5, 10), false},
		{"what follows", 999 * time.Millisecond, big(2, 3, 5, 12), true},
		{"back to the start", 999 * time.Millisecond, big(2, 3, 5, 10), true},
		{"another term", 999 * time.Millisecond, big(2, 3, 6, 10), true},
		{"another replica", 999 * time.Millisecond, big(2, 4, 6, 10), true},
	} {
		got := l.Send(batch(start.Add(step.at), step.m)).Messages
		if (len(got) == 1) != step.sent {
			t.Errorf("%s: %d messages go out", step.name, len(got))
		}
	}
	mixed := l.Send(batch(start.Add(time.Second), heartbeat, big(2, 4, 6, 10), small)).Messages
	if len(mixed) != 2 || mixed[0].Type != raftpb.Heartbeat || len(mixed[1].Entries) != 1 {
		t.Errorf("of heartbeat, repetition and small message these go out: %v", mixed)
	}
}

func TestDuplicateAcksAreDropped(t *testing.T) {
	now := time.Now()
	l := newTestHost(t).NewLink()
	sends := func(m raftpb.Message) bool { return len(l.Send(batch(now, m)).Messages) == 1 }
	ack := func(shard, to, term, last uint64) raftpb.Message {
		return raftpb.Message{Type: raftpb.ReplicateResp, ShardID: shard, From: 3, To: to, Term: term, LogIndex: last}
	}
	require.True(t, sends(ack(1, 1, 5, 10)))
	require.False(t, sends(ack(1, 1, 5, 10)), "it has just been said")
	require.True(t, sends(ack(2, 1, 5, 10)), "of another shard")
	require.True(t, sends(ack(1, 2, 5, 10)), "to another leader")
	require.True(t, sends(ack(1, 1, 6, 10)), "in another term")
	require.True(t, sends(ack(1, 1, 6, 11)), "the log has grown")
	require.False(t, sends(ack(1, 1, 6, 11)))

	refusal := ack(1, 1, 6, 11)
	refusal.Reject = true
	require.True(t, sends(refusal))
	require.True(t, sends(refusal))
	require.True(t, sends(ack(1, 1, 6, 11)), "what came before a refusal does not stand")

	now = now.Add(tick / 2)
	require.True(t, sends(ack(1, 1, 6, 11)), "the first one may have been lost")
	require.True(t, sends(raftpb.Message{Type: raftpb.HeartbeatResp, ShardID: 1, From: 3, To: 1, Term: 6}))
}
