package logstore

import (
	"encoding/binary"
	"fmt"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
)

// Peek returns the consecutive entries from index low on, and stops once their size exceeds
// maxSize. Unlike IterateEntries, it may run while the replica overwrites its log: it leaves the
// cache of terms alone, and an unreadable command is no fatal error.
func (s *Store) Peek(shard, replica, low uint64, maxSize int) (entries []raftpb.Entry, err error) {
	last, err := s.Last(shard, replica)
	if err != nil || low > last {
		return nil, err
	}
	s.gate.RLock()
	defer s.gate.RUnlock()
	id := raftio.NodeInfo{ShardID: shard, ReplicaID: replica}
	var unreadable error
	err = s.scan(entryKey(id, low), entryKey(id, last+1), func(key, value []byte) (bool, error) {
		if len(key) != entryKeyLen {
			return false, fmt.Errorf("%w: key %x", ErrCorrupt, key)
		}
		next := low + uint64(len(entries))
		if binary.BigEndian.Uint64(key[replicaKeyLen:]) != next {
			return false, nil
		}
		var e raftpb.Entry
		if e, unreadable = s.entry(value, next); unreadable != nil {
			return false, nil
		}
		entries, maxSize = append(entries, e), maxSize-e.SizeUpperLimit()
		return maxSize >= 0, nil
	})
	if err == nil {
		err = unreadable
	}
	return entries, err
}
