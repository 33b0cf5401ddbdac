package manager

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/diskutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// retire stops a replica that the placement group no longer lists, and deletes its data. Only a
// marker file remains, which keeps the replica ID from being started again.
//
// The placement group drops a replica only after the replica has left its raft group, or if its
// shard never went live or was merged away. This member's copy of the placement state may be older
// than the replica, so retire first reads that state again, linearizably.
//
// Writing the marker, stopping the replica and removing its log can all need disk space. If there
// is none, the store's data is deleted first. After a crash in between, the store is merely
// corrupt, and is retired again.
func (m *Manager) retire(ctx context.Context, a action) error {
	if dropped, err := m.confirmDropped(ctx, a); !dropped {
		return err
	}
	marking := m.disk.setMark(a.shard, a.replica, markRemoved)
	if marking != nil && !diskutil.IsDiskFull(marking) {
		return marking
	}
	m.mu.Lock()
	// Record the replica as present on disk, so that its removal is retried if it fails below.
	m.mu.found[replicaID{a.shard, a.replica}] = true
	m.replicas.remove(replicaID{a.shard, a.replica})
	m.mu.records.at(a.shard).awayFrom = time.Time{}
	m.mu.Unlock()
	m.splits.setProposed(a.shard, proposal{})
	m.cfg.Changed(a.shard)
	store := m.disk.store(a.shard, a.replica)
	if marking != nil {
		if err := errors.Join(m.cfg.Engine.Discard(store), m.disk.setMark(a.shard, a.replica, markRemoved)); err != nil {
			return err
		}
	}
	defer m.cfg.Engine.DiscardIfDiskFills(store)()
	if err := m.cfg.Raft.StopReplica(ctx, a.shard, a.replica); err != nil {
		return err
	}
	if err := errors.Join(m.cfg.Engine.Forget(store), m.cfg.Engine.Discard(store)); err != nil {
		return err
	}
	if m.cfg.Raft.HasReplica(a.shard, a.replica) {
		if err := m.cfg.Raft.RemoveReplicaData(ctx, a.shard, a.replica); err != nil {
			return fmt.Errorf("remove the raft log: %w", err)
		}
	}
	if err := m.disk.removeStore(a.shard, a.replica); err != nil {
		return err
	}
	m.mu.Lock()
	delete(m.mu.found, replicaID{a.shard, a.replica})
	delete(m.mu.dropped, replicaID{a.shard, a.replica})
	m.mu.Unlock()
	m.log.Info("removed a replica that left its shard", zap.Uint64("shard", a.shard), zap.Uint64("replica", a.replica))
	return nil
}

// RetireDropped retires the local replicas that have left their shards according to another
// member's descriptors. It is for a member whose own placement state cannot advance. The
// descriptors may be of any age: a replica ID that was assigned and then dropped never returns.
func (m *Manager) RetireDropped(shards []*kvdpb.Descriptor) {
	byID := make(map[uint64]*kvdpb.Descriptor, len(shards))
	for _, d := range shards {
		byID[d.Shard] = d
	}
	note := func(p replicaID) {
		d := byID[p.shard]
		if d != nil && d.ReplicaByID(p.replica) == nil && (p.replica < d.NextReplica || began(d, p.replica)) {
			m.mu.dropped[p] = true
		}
	}
	m.mu.Lock()
	known := len(m.mu.dropped)
	for p := range m.mu.found {
		note(p)
	}
	for id, l := range m.replicas.all() {
		note(replicaID{id, l.replica})
	}
	news := len(m.mu.dropped) > known
	m.mu.Unlock()
	if news {
		m.Wake()
	}
}

// confirmDropped reports whether the current placement state omits a replica. It stops waiting for
// the placement group once this member's copy lists the replica, as happens while a restarted
// member replays its log. Without a quorum, the wait would keep the replica from starting. It also
// stops waiting once [Manager.RetireDropped] has reported the replica.
func (m *Manager) confirmDropped(ctx context.Context, a action) (bool, error) {
	listed := func() bool { return m.placement.described(a.shard).ReplicaByID(a.replica) != nil }
	reported := func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.mu.dropped[replicaID{a.shard, a.replica}]
	}
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		defer cancel()
		for changed := m.runner.next(); !listed() && !reported(); changed = m.runner.next() {
			select {
			case <-changed:
			case <-ctx.Done():
				return
			}
		}
	})
	d, err := m.placement.current(ctx, a.shard, a.replica)
	if reported() {
		return true, nil
	}
	if listed() {
		return false, nil
	}
	return d == nil && err == nil, err
}
