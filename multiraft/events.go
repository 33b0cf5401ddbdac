package multiraft

import (
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftio"

	"github.com/kvd-io/kvd/internal/syncutil"
)

// dispatcher delivers Dragonboat's events to the callbacks on a separate goroutine, because
// Dragonboat's single event goroutine must never block. Its queue stays small: it keeps only the
// newest leader event of each shard, and replica events are rare.
type dispatcher struct {
	// update is called synchronously with each leader event, before the event is queued. If it
	// returns false, the event is dropped.
	update    func(LeaderEvent) bool
	onLeader  func(LeaderEvent)
	onReplica func(ReplicaEvent)
	wake      chan struct{}
	stop      chan struct{}
	done      chan struct{}

	mu struct {
		sync.Mutex
		leaders map[uint64]LeaderEvent
		order   []uint64
		events  []ReplicaEvent
	}
}

var _ raftio.IRaftEventListener = (*dispatcher)(nil)

func newDispatcher(update func(LeaderEvent) bool, onLeader func(LeaderEvent), onReplica func(ReplicaEvent)) *dispatcher {
	d := &dispatcher{update: update, onLeader: onLeader, onReplica: onReplica,
		wake: make(chan struct{}, 1), stop: make(chan struct{}), done: make(chan struct{})}
	d.mu.leaders = make(map[uint64]LeaderEvent)
	go d.run()
	return d
}

// LeaderUpdated implements raftio.IRaftEventListener.
func (d *dispatcher) LeaderUpdated(info raftio.LeaderInfo) {
	e := LeaderEvent{Shard: info.ShardID, Replica: info.ReplicaID, Term: info.Term, Leader: info.LeaderID}
	if d.update(e) && d.onLeader != nil {
		d.pushLeader(e)
	}
}

func (d *dispatcher) pushLeader(e LeaderEvent) {
	d.mu.Lock()
	if _, queued := d.mu.leaders[e.Shard]; !queued {
		d.mu.order = append(d.mu.order, e.Shard)
	}
	d.mu.leaders[e.Shard] = e
	d.mu.Unlock()
	syncutil.Wake(d.wake)
}

func (d *dispatcher) pushReplica(e ReplicaEvent) {
	if d.onReplica == nil {
		return
	}
	d.mu.Lock()
	// Skip a membership event that repeats the last queued event. The callback reads the current
	// membership anyway, so one event is enough.
	repeated := e.Kind == ReplicaMembership && len(d.mu.events) > 0 && d.mu.events[len(d.mu.events)-1] == e
	if !repeated {
		d.mu.events = append(d.mu.events, e)
	}
	d.mu.Unlock()
	syncutil.Wake(d.wake)
}

func (d *dispatcher) run() {
	defer close(d.done)
	for {
		select {
		case <-d.wake:
		case <-d.stop:
			return
		}
		for d.deliver() {
		}
	}
}

// deliver delivers the queued events, and reports whether there were any.
func (d *dispatcher) deliver() bool {
	d.mu.Lock()
	order, events := d.mu.order, d.mu.events
	leaders := make([]LeaderEvent, 0, len(order))
	for _, shard := range order {
		leaders = append(leaders, d.mu.leaders[shard])
		delete(d.mu.leaders, shard)
	}
	d.mu.order, d.mu.events = nil, nil
	d.mu.Unlock()
	for _, e := range events {
		d.onReplica(e)
	}
	for _, e := range leaders {
		d.onLeader(e)
	}
	return len(leaders)+len(events) > 0
}

func (d *dispatcher) close() {
	close(d.stop)
	<-d.done
}

// noteLeader records the new leader and term of a local replica. It returns false if the replica
// has stopped.
func (h *Host) noteLeader(e LeaderEvent) bool {
	r := h.replica(e.Shard)
	if r == nil || r.id != e.Replica {
		return false
	}
	r.leader.Store(&leadership{LeaderEvent: e, at: time.Now()})
	if e.Leader != 0 {
		r.elected.Store(true)
	}
	r.leading.Store(e.Leader == e.Replica && !r.failed.Load())
	r.changed.signal()
	return true
}

// systemListener receives all of Dragonboat's events other than leader changes. Dragonboat calls it
// on the same goroutine that delivers the leader events.
type systemListener struct{ h *Host }

var _ raftio.ISystemEventListener = (*systemListener)(nil)

func (l *systemListener) replica(kind ReplicaEventKind, shard, replica uint64) {
	l.h.neighbors.refresh()
	if l.h.runs(shard, replica) {
		l.h.events.pushReplica(ReplicaEvent{Kind: kind, Shard: shard, Replica: replica})
	}
}

func (l *systemListener) NodeReady(i raftio.NodeInfo) {
	if r := l.h.replica(i.ShardID); r != nil && r.id == i.ReplicaID {
		r.ready.Store(true)
		r.changed.signal()
	}
	l.replica(ReplicaReady, i.ShardID, i.ReplicaID)
}

func (l *systemListener) NodeDeleted(i raftio.NodeInfo) {
	l.replica(ReplicaRemoved, i.ShardID, i.ReplicaID)
	if r := l.h.replica(i.ShardID); r != nil && r.id == i.ReplicaID {
		go func() { _ = r.stop() }() // stop fails only when the host is closing
	}
}

func (l *systemListener) MembershipChanged(i raftio.NodeInfo) {
	if r := l.h.replica(i.ShardID); r != nil && r.id == i.ReplicaID {
		r.changed.signal()
		// Discard the pending reads if only one voter is left. Raft never confirms a read that was
		// pending when the last other voter was removed, and a leader with a pending read sends no
		// heartbeats to learners. Host.ReadIndex retries the discarded reads.
		if in := r.inside.Load(); in != nil && r.ready.Load() {
			go in.DropSoleVoterReads()
		}
	}
	l.replica(ReplicaMembership, i.ShardID, i.ReplicaID)
}

func (l *systemListener) SnapshotRecovered(i raftio.SnapshotInfo) {
	// Dragonboat reports index 0 for a start without a snapshot.
	if r := l.h.replica(i.ShardID); i.Index > 0 && r != nil && r.id == i.ReplicaID && r.ready.Load() {
		l.replica(ReplicaRestored, i.ShardID, i.ReplicaID)
	}
}

func (l *systemListener) NodeHostShuttingDown()                       {}
func (l *systemListener) NodeUnloaded(raftio.NodeInfo)                {}
func (l *systemListener) ConnectionEstablished(raftio.ConnectionInfo) {}
func (l *systemListener) ConnectionFailed(raftio.ConnectionInfo)      {}
func (l *systemListener) SendSnapshotStarted(raftio.SnapshotInfo)     {}
func (l *systemListener) SendSnapshotCompleted(raftio.SnapshotInfo)   {}
func (l *systemListener) SendSnapshotAborted(raftio.SnapshotInfo)     {}
func (l *systemListener) SnapshotReceived(raftio.SnapshotInfo)        {}
func (l *systemListener) SnapshotCreated(raftio.SnapshotInfo)         {}
func (l *systemListener) SnapshotCompacted(raftio.SnapshotInfo)       {}
func (l *systemListener) LogCompacted(raftio.EntryInfo)               {}
func (l *systemListener) LogDBCompacted(raftio.EntryInfo)             {}
