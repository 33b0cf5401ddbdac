package manager

import (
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
	// busy, reshaping and merging mean that a step, a replica change or a merge step is running.
	busy, reshaping, merging bool
	// proposed is the last split of the shard that this process has started.
	proposed proposal
	// prepared is set once the parent's local store has been flushed for the split that creates
	// this shard.
	prepared bool
	// merge records when this member first saw each phase of a merge into this shard.
	merge mergeTime
	// repaired counts how often this member's replica was replaced because it was corrupt.
	repaired repairs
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

// recordLocked returns a shard's record, and creates it if necessary.
func (m *Manager) recordLocked(id uint64) *record {
	r := m.mu.records[id]
	if r == nil {
		r = &record{}
		if m.mu.records == nil {
			m.mu.records = map[uint64]*record{}
		}
		m.mu.records[id] = r
	}
	return r
}

// note calls change with a shard's record, under the lock.
func (m *Manager) note(id uint64, change func(r *record)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change(m.recordLocked(id))
}

// remembered returns a copy of a shard's record.
func (m *Manager) remembered(id uint64) record {
	m.mu.Lock()
	defer m.mu.Unlock()
	if r := m.mu.records[id]; r != nil {
		return *r
	}
	return record{}
}

// forget drops the records of shards that no longer exist.
func (m *Manager) forget(all []*kvdpb.Descriptor) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if len(m.mu.records) <= len(all) {
		return
	}
	there := make(map[uint64]bool, len(all))
	for _, d := range all {
		there[d.Shard] = true
	}
	for id, r := range m.mu.records {
		if !there[id] && !r.busy && !r.reshaping && !r.merging && r.opening == nil {
			delete(m.mu.records, id)
		}
	}
}
