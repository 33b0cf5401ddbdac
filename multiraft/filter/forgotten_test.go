package filter

import (
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

func TestHeartbeatIsDroppedAndReportedIfItsCommitIndexExceedsTheLog(t *testing.T) {
	h := newTestHost(t)
	var reported []uint64
	h.cfg.OnForgotten = func(shard, last, acknowledged uint64) { reported = append(reported, shard, last, acknowledged) }
	receive := func(kind raftpb.MessageType, to, commit uint64) []raftpb.Message {
		return h.Receive(batch(time.Now(), raftpb.Message{Type: kind, ShardID: 7, From: leaderID, To: to, Term: 1, Commit: commit})).Messages
	}
	require.Len(t, receive(raftpb.Heartbeat, 1, lastIndex), 1)
	require.Len(t, receive(raftpb.Replicate, 1, lastIndex+1), 1, "an append carries the leader's own commit index")
	require.Len(t, receive(raftpb.Heartbeat, 9, lastIndex+1), 1, "it is addressed to an earlier replica")
	require.Empty(t, receive(raftpb.Heartbeat, 1, lastIndex+1))
	require.Equal(t, []uint64{7, lastIndex, lastIndex + 1}, reported)
}
