package logstore

import "github.com/lni/dragonboat/v4/raftpb"

// Unsynced is HoldAppend for an append without entries.
//
// Deprecated: Use HoldAppend.
func (s *Store) Unsynced(shard, replica, term, index uint64) <-chan struct{} {
	return s.HoldAppend(&raftpb.Message{ShardID: shard, From: replica, Term: term, Commit: index})
}
