package inside

import "github.com/lni/dragonboat/v4/raftpb"

// Stand returns the messages that make a local replica campaign immediately. TimeoutNow is raft's
// message for a leadership transfer, and is as safe as any campaign.
//
// A candidate does not campaign again before its timeout, so a NoOP in a higher term first makes it
// a follower. candidate is the term in which the replica is a candidate, or 0.
func Stand(shard, replica, candidate uint64) []raftpb.Message {
	now := raftpb.Message{Type: raftpb.TimeoutNow, ShardID: shard, To: replica, From: replica}
	if candidate == 0 {
		return []raftpb.Message{now}
	}
	free := now
	free.Type, free.Term = raftpb.NoOP, candidate+1
	return []raftpb.Message{free, now}
}

// Ticks returns count tick messages for a local replica. tick is the current number, as for Tick.
func Ticks(shard, replica, tick uint64, count int) []raftpb.Message {
	all := make([]raftpb.Message, count)
	for i := range all {
		all[i] = raftpb.Message{Type: raftpb.LocalTick, ShardID: shard, To: replica, From: replica, Hint: tick}
	}
	return all
}
