package manager

import (
	"time"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// record is the in-memory state of a shard. Durable state is in marks.go.
type record struct {
	// resignAgain is the earliest time of the next attempt to give the shard up.
	resignAgain time.Time
	// busy, reshaping and merging mean that a step, a replica change or a merge step is running.
	busy, reshaping, merging bool
	// proposed is the last split of the shard that this process has begun.
	proposed proposal
	// prepared: the parent's replica here was made ready for the split that makes this shard.
	prepared bool
	// merge records when this member first saw each phase of a merge into this shard.
	merge mergeTime
	// repaired counts the damaged replicas that were replaced.
	repaired repairs
	// awayFrom is when the shard was first seen to be owned here while the sequencer is elsewhere.
	awayFrom time.Time
	// failed records the failed hand-overs since the last successful one.
	failed failedHandOver
	// opening is a replica that is started and not published yet: its sink may ask for its store.
	opening *shard.Replica
	// event is a leader event of such a replica.
	event *multiraft.LeaderEvent
}

// recordLocked returns the record of a shard, made if there is none.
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

// note changes the record of a shard.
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
