package backups

import (
	"github.com/kvd-io/kvd/backup"
	"github.com/kvd-io/kvd/mvcc"
)

var _ backup.RaftLogs = source{}

// LogEnd implements backup.RaftLogs.
func (s source) LogEnd(shard, replica, applied uint64) (term, index uint64, _ error) {
	return s.c.Groups.Raft.LogEnd(s.c.Groups.ID(shard), replica, applied)
}

// Unapplied implements backup.RaftLogs.
func (s source) Unapplied(shard, replica, applied uint64, fn func(cmd []byte) error) error {
	return s.c.Groups.Raft.Unapplied(s.c.Groups.ID(shard), replica, applied, fn)
}

// Engine implements backup.RaftLogs.
func (s source) Engine() *mvcc.Engine { return s.c.Host.Engine }
