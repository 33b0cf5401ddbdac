package multiraft

// Dragonboat takes a snapshot by itself after so many entries, and applies nothing during the Sync
// that comes with it. Where entries are single writes that is every few seconds, and all writes
// would wait for the flush of a whole memtable. So a Flusher is asked shortly before.

const (
	// aheadShare is what part of those entries is still to come then; leastAhead entries are too
	// few for a flush to be worth it.
	aheadShare = 16
	leastAhead = 16
)

// flushAhead tells when a replica is about to take such a snapshot. Apply alone uses it.
type flushAhead struct {
	// every is after how many entries it takes one; next is the index at which to look again.
	every, next uint64
}

// due is told of each index that was applied last, and says yes once before each snapshot. snapshot
// returns the index of the newest one.
func (a *flushAhead) due(applied uint64, snapshot func() uint64) bool {
	ahead := a.every / aheadShare
	if applied < a.next || ahead < leastAhead {
		return false
	}
	if a.next = snapshot() + a.every - ahead; applied < a.next {
		return false
	}
	a.next = applied + a.every/2
	return true
}

// flushSoon has the shortener flush the state machine if that is due. One that is busy may come too
// late or not at all, which costs time and nothing else.
func (m *machine) flushSoon(applied uint64) {
	r := m.r
	if r.flush == nil || !m.ahead.due(applied, r.snapshotIndex) {
		return
	}
	select {
	case r.host.shortener.flushes <- r.flush:
	default:
	}
}

// snapshotIndex is that of the newest snapshot; 0 if there is none, or it cannot be read.
func (r *replica) snapshotIndex() uint64 {
	snapshot, _ := r.host.logs.Load().GetSnapshot(r.shard, r.id)
	return snapshot.Index
}
