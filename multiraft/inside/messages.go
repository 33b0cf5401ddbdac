package inside

import "github.com/lni/dragonboat/v4/raftpb"

// Stand returns the messages that make a local replica start an election immediately. It uses
// TimeoutNow, Raft's message for a leadership transfer, which is as safe as any other campaign.
//
// candidate is the term in which the replica is already a candidate, or 0. A candidate does not
// campaign again before its election timeout, so a NoOP message in a higher term first turns it
// into a follower.
func Stand(shard, replica, candidate uint64) []raftpb.Message {
	now := raftpb.Message{Type: raftpb.TimeoutNow, ShardID: shard, To: replica, From: replica}
	if candidate == 0 {
		return []raftpb.Message{now}
	}
	free := now
	free.Type, free.Term = raftpb.NoOP, candidate+1
	return []raftpb.Message{free, now}
}

// Ticks returns count tick messages for a local replica. tick is the sequence number of the current
// tick, as in [Engine.Tick].
func Ticks(shard, replica, tick uint64, count int) []raftpb.Message {
	all := make([]raftpb.Message, count)
	for i := range all {
		all[i] = raftpb.Message{Type: raftpb.LocalTick, ShardID: shard, To: replica, From: replica, Hint: tick}
	}
	return all
}
