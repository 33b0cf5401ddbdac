package logstore

import "github.com/lni/dragonboat/v4/raftpb"

// Unsynced calls HoldAppend for an append that has no entries and has the given commit index. It
// returns nil if the leader may send that append, and otherwise a channel that the next sync
// closes.
//
// Deprecated: Use HoldAppend.
func (s *Store) Unsynced(shard, replica, term, index uint64) <-chan struct{} {
	return s.HoldAppend(&raftpb.Message{ShardID: shard, From: replica, Term: term, Commit: index})
}
