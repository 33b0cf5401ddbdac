package manager

import (
	"maps"
	"sync/atomic"

	"github.com/kvd-io/kvd/shard"
)

// local is a running replica.
type local struct {
	*shard.Replica
	replica uint64
}

// replicaTable holds the running replicas by shard. It is copied on write, so that requests find a
// replica without a lock. Only the [Manager] changes it, under Manager.mu.
type replicaTable struct {
	byShard atomic.Pointer[map[uint64]*local]
}

// all returns the running replicas. The caller must not modify the map.
func (t *replicaTable) all() map[uint64]*local { return *t.byShard.Load() }

func (t *replicaTable) get(id uint64) (*shard.Replica, bool) {
	l, ok := t.all()[id]
	if !ok {
		return nil, false
	}
	return l.Replica, true
}

func (t *replicaTable) add(id uint64, l *local) {
	next := maps.Clone(t.all())
	next[id] = l
	t.byShard.Store(&next)
}

func (t *replicaTable) remove(p replicaID) {
	if l := t.all()[p.shard]; l != nil && l.replica == p.replica {
		next := maps.Clone(t.all())
		delete(next, p.shard)
		t.byShard.Store(&next)
	}
}
