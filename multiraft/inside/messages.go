package inside

import "github.com/lni/dragonboat/v4/raftpb"

// Stand returns the messages that make a local replica stand for election at once. Raft has one for
// that, TimeoutNow, by which a leader hands over; sending it to oneself is as safe as any campaign.
//
// A candidate does not campaign again before its timeout. NoOP in a higher term, by which
// Dragonboat frees stuck candidates, makes it a follower first: candidate is the term that it
// stands in, or 0.
func Stand(shard, replica, candidate uint64) []raftpb.Message {
	now := raftpb.Message{Type: raftpb.TimeoutNow, ShardID: shard, To: replica, From: replica}
	if candidate == 0 {
		return []raftpb.Message{now}
	}
	free := now
	free.Type, free.Term = raftpb.NoOP, candidate+1
	return []raftpb.Message{free, now}
}

// Ticks returns the messages that let time go by for a local replica. tick is the number of the
// last one, as for Tick.
func Ticks(shard, replica, tick uint64, count int) []raftpb.Message {
	all := make([]raftpb.Message, count)
	for i := range all {
		all[i] = raftpb.Message{Type: raftpb.LocalTick, ShardID: shard, To: replica, From: replica, Hint: tick}
	}
	return all
}
