package manager

import (
	"maps"
	"time"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// record is the manager's in-memory state for one shard. The type [disk] holds the state that
// survives a restart.
type record struct {
	// resignAgain is the earliest time at which this member, while impaired, tries again to
	// transfer the shard's leadership away.
	resignAgain time.Time
	// reshaping means that a step of a replica change is running.
	reshaping bool
	// awayFrom is when this member, as the shard's owner, first saw that another member should own
	// the shard. That is usually the sequencer's member.
	awayFrom time.Time
	// failed holds the backoff state of the ownership transfers that have failed since the last
	// successful transfer.
	failed failedHandOver
	// opening is a replica that is still starting and is not in Manager.replicas yet. The event
	// sink may already need its store.
	opening *shard.Replica
	// event is the last leader event that arrived while the replica was opening.
	event *multiraft.LeaderEvent
}

// note calls change with a shard's record, under the lock.
func (m *Manager) note(id uint64, change func(r *record)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(m.mu.records.at(id))
}

// remembered returns a copy of a shard's record.
func (m *Manager) remembered(id uint64) record {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.mu.records.get(id)
}

// forget drops the state of shards that no longer exist.
func (m *Manager) forget(all []*kvdpb.Descriptor) {
	m.splits.forget(all)
	m.merges.forget(all)
	m.repairs.forget(all)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.records.prune(all, func(id uint64, r *record) bool { return r.reshaping || r.opening != nil || m.runner.busyShards()[id] })
}

// perShard holds a component's state for each shard. The zero value is empty. The component's lock
// guards it.
type perShard[T any] map[uint64]*T

// at returns a shard's state, and creates it if necessary.
func (p *perShard[T]) at(id uint64) *T {
	if *p == nil {
		*p = perShard[T]{}
	}
	if (*p)[id] == nil {
		(*p)[id] = new(T)
	}
	return (*p)[id]
}

// get returns a copy of a shard's state, or the zero state.
func (p *perShard[T]) get(id uint64) (state T) {
	if found := (*p)[id]; found != nil {
		state = *found
	}
	return state
}

// prune drops the state of the shards that are not in all, once there are more entries than shards.
// It keeps the entries for which inUse, which may be nil, returns true.
func (p *perShard[T]) prune(all []*kvdpb.Descriptor, inUse func(id uint64, state *T) bool) {
	if len(*p) <= len(all) {
		return
	}
	exists := make(map[uint64]bool, len(all))
	for _, d := range all {
		exists[d.Shard] = true
	}
	maps.DeleteFunc(*p, func(id uint64, state *T) bool { return !exists[id] && (inUse == nil || !inUse(id, state)) })
}
