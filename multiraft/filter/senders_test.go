package filter

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// A replica's messages are accepted only from its member, as soon as that member is known.
func TestMessagesAreAcceptedOnlyFromMemberThatHostsReplica(t *testing.T) {
	homes := map[uint64]uint64{}
	h := newTestHost(t)
	h.cfg.Home = func(_, replica uint64) (uint64, bool) {
		member, known := homes[replica]
		return member, known
	}
	heard := func(member, replica uint64) (int, error) {
		b := h.Receive(Batch{Member: member, Messages: []raftpb.Message{{ShardID: 7, From: replica}, {ShardID: 7, From: replica}}})
		return len(b.Messages), b.Err
	}
	_, err := heard(8, 1)
	require.ErrorContains(t, err, "this member's own")

	homes[2] = 20
	_, err = heard(30, 2)
	require.ErrorContains(t, err, "is on member")
	n, err := heard(20, 2)
	require.NoError(t, err)
	require.Equal(t, 2, n)

	homes[3] = 0
	n, err = heard(30, 3)
	require.NoError(t, err)
	require.Zero(t, n, "it does not exist yet")
	homes[3] = 40
	n, err = heard(40, 3)
	require.NoError(t, err)
	require.Equal(t, 2, n)

	// While the replica's member is unknown, the first sender is accepted.
	_, err = heard(30, 4)
	require.NoError(t, err)
	_, err = heard(50, 4)
	require.ErrorContains(t, err, "is on member")
	homes[4] = 50
	_, err = heard(50, 4)
	require.NoError(t, err)
	_, err = heard(30, 4)
	require.ErrorContains(t, err, "is on member")
}

// A joining replica has no membership yet, so it can respond only if Dragonboat has learned the
// leader's address from a message.
func TestSenderIsNewUntilOneOfItsMessagesIsDelivered(t *testing.T) {
	entries := raftpb.Message{Type: raftpb.Replicate, ShardID: 7, From: leaderID, To: 1}
	heartbeat := raftpb.Message{Type: raftpb.Heartbeat, ShardID: 7, From: leaderID, To: 1}
	otherShard := raftpb.Message{Type: raftpb.Heartbeat, ShardID: 8, From: leaderID, To: 1}
	for _, first := range [][]raftpb.Message{{entries}, {entries, otherShard}} {
		h, now := newTestHost(t), time.Now()
		h.cfg.Paused = func(uint64) bool { return true }
		require.Len(t, h.Receive(batch(now, first...)).Messages, len(first)-1)
		require.True(t, h.Receive(batch(now, heartbeat)).NewSender)
		require.False(t, h.Receive(batch(now, heartbeat)).NewSender)
	}
}
