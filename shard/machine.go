package shard

import (
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"github.com/kvd-io/kvd/internal/invariants"
	"github.com/kvd-io/kvd/internal/reqctx"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/command"
	"github.com/kvd-io/kvd/shard/crossshard"
	"github.com/kvd-io/kvd/shard/shardstate"
	"github.com/kvd-io/kvd/shard/txn"
)

// machine is the working state of the apply goroutine.
//
// Apply processes log entries in groups, and each group is written to the store in one batch.
// Consecutive write commands share a group. Any other command has a group of its own. Each group
// takes these steps:
//
//  1. Each command is checked (State.Check, State.CheckWrites). An accepted command is added to the
//     store's batch. For a rejected command, the rejection becomes the entry's result.
//  2. The store atomically commits the effects, the state and the applied index.
//  3. The state, the applied index and the revision are published to readers.
//  4. The owner ([tenure]) is notified, and completes the waiting writes.
//  5. The event sink is notified.
//
// Nothing here depends on a clock, on randomness, or on which replica owns the shard. So a
// rejection is the same on all replicas, while an error is a failure of this replica alone. An
// error stops the process, or only the replica if its store is corrupt (Replica.breakDown).
type machine struct {
	r *Replica
	shardstate.State
	// published is a copy of LastRevision that other goroutines may read.
	published atomic.Int64
	// forgotten remembers the committed cross-shard transactions whose records were removed
	// recently.
	forgotten txn.ForgottenCommits
	// commits are the cross-shard transactions that the entries being applied have committed.
	commits []crossshard.Commit

	// These buffers are reused for each group of entries that is applied together.
	batches  []command.Batch
	progress []byte
	// began is when the current group of entries started to apply. It is set only if tracing is
	// enabled.
	began time.Time
}

var _ multiraft.StateMachine = (*Replica)(nil)

// maxGroupBytes bounds the total uncompressed size of the raft commands that are applied in one
// batch of the store.
const maxGroupBytes = 4 << 20

// joinsGroup reports whether the write command cmd may be applied in the same store batch as the
// commands before it. size is the total size of those commands. A command with a bulk delete needs
// a new batch, because it must read their effects from the store.
func joinsGroup(cmd []byte, size int) bool {
	return size+command.Size(cmd) <= maxGroupBytes && !command.HasBulkDeletes(cmd)
}

// Open implements multiraft.StateMachine.
func (r *Replica) Open(<-chan struct{}) (uint64, error) {
	if r.store.Load() == nil {
		store, err := r.cfg.Engine.Open(r.cfg.Dir)
		if err != nil {
			return 0, fmt.Errorf("shard %d: open: %w", r.cfg.Shard, err)
		}
		r.store.Store(store)
	}
	if !r.loaded {
		if err := r.fsm.reload(); err != nil {
			return 0, fmt.Errorf("shard %d: open: %w", r.cfg.Shard, err)
		}
	}
	if r.fsm.Desc != nil {
		r.cfg.Sink.Opened(r.cfg.Shard, r.fsm.Desc, r.applied.Load(), r.fsm.LastRevision)
	}
	if r.fsm.Pending != nil {
		r.cfg.OnReshape()
	}
	r.notifyChange()
	return r.applied.Load(), nil
}

// Close implements multiraft.StateMachine. It stops serving as the owner, waits for the replica's
// goroutines and closes the store.
func (r *Replica) Close() error {
	r.driver.stop()
	if t := r.tenure.Load(); t != nil {
		t.End()
		t.failInFlight(r.ambiguous(ErrClosed))
		t.wait()
	}
	r.driver.running.Wait()
	r.applied.close()
	r.fsm.forgotten.Close()
	store := r.store.Load()
	if store == nil {
		return nil
	}
	r.withdrawStaged()
	r.cfg.Sink.Closed(r.cfg.Shard)
	return r.closeStore(store)
}

// reload reads the state that the store holds, and publishes it.
func (m *machine) reload() error {
	store := m.r.store.Load()
	if err := m.State.LoadFrom(store); err != nil {
		return err
	}
	if err := m.Txns.Load(store); err != nil {
		return err
	}
	m.forgotten.SkipTo(m.LastRevision)
	if txns := m.r.cfg.Txns; txns != nil {
		txns.Ledger().Skipped(m.LastRevision)
	}
	m.publish(store.AppliedIndex())
	return nil
}

// publish makes the committed state visible to readers.
func (m *machine) publish(applied uint64) {
	m.r.view.Store(m.State.View(applied))
	m.publishProgress(applied)
}

func (m *machine) publishProgress(applied uint64) {
	m.reportCommits()
	m.published.Store(m.LastRevision)
	m.r.applied.Store(applied)
}

// Apply implements multiraft.StateMachine.
func (r *Replica) Apply(entries []multiraft.Entry) error {
	r.traffic.stall.Begin()
	defer r.traffic.stall.End()
	m := &r.fsm
	for len(entries) > 0 {
		n, size := 0, 0
		for n < len(entries) && command.IsBatch(entries[n].Cmd) && (n == 0 || joinsGroup(entries[n].Cmd, size)) {
			size += command.Size(entries[n].Cmd)
			n++
		}
		var before shardstate.State
		if invariants.Enabled {
			before = m.State
		}
		var err error
		if n > 0 {
			err = m.applyWriteGroup(entries[:n])
		} else {
			n = 1
			err = m.applyOther(&entries[0])
		}
		if err != nil {
			return r.breakDown(fmt.Errorf("shard %d: apply index %d: %w", r.cfg.Shard, entries[0].Index, err))
		}
		if invariants.Enabled {
			m.checkApplied(&before, entries[n-1].Index)
		}
		if r.applied.waiters.Load() > 0 {
			r.applied.wake()
		}
		entries = entries[n:]
	}
	return nil
}

// applyWriteGroup applies entries that are batches of writes.
func (m *machine) applyWriteGroup(entries []multiraft.Entry) error {
	for len(m.batches) < len(entries) {
		m.batches = append(m.batches, command.Batch{})
	}
	if reqctx.TracingEnabled() {
		m.began = time.Now()
	}
	staged := m.r.store.Load().NewBatch()
	defer staged.Close()
	count, lastRevision := 0, m.LastRevision
	for i := range entries {
		b := &m.batches[i]
		if err := b.Decode(entries[i].Cmd); err != nil {
			return err
		}
		rejection := m.CheckWrites(b)
		entries[i].Result = uint64(rejection)
		if rejection != shardstate.Accepted {
			m.r.counters.rejected.Add(1)
			m.noteRejection(rejection, b.Epoch)
			continue
		}
		for j := range b.Txns {
			t := &b.Txns[j]
			if t.Record != nil {
				record, void, err := m.commitRecord(t)
				if err != nil {
					return err
				}
				if void {
					t.Effects = nil
					continue
				}
				m.Txns.Records[string(record.GetTxn())] = record
				m.commits = append(m.commits, crossshard.Commit{Record: record, First: t.Revision})
				if err := m.stageCommit(staged, record); err != nil {
					return err
				}
			}
			if command.HasBulkDeletes(entries[i].Cmd) {
				var err error
				if t.Effects, t.Subs, err = m.expand(t.Effects, t.Subs); err != nil {
					return err
				}
			}
			staged.By(t.Writer)
			staged.PutRevision(t.Revision, t.Effects, t.Subs)
			count += len(t.Effects)
		}
		m.State.ApplyWrites(b)
	}
	last := entries[len(entries)-1].Index
	m.progress = m.AppendProgress(m.progress[:0])
	staged.SetLocal(shardstate.ProgressRecord, m.progress)
	staged.SetAppliedIndex(last)
	if err := staged.Commit(); err != nil {
		return err
	}
	m.publishProgress(last)
	if t := m.r.tenure.Load(); t != nil {
		for i := range entries {
			t.entryApplied(m.batches[i].Epoch, m.batches[i].Seq, shardstate.Rejection(entries[i].Result), entries[i].Index)
		}
	}
	events := m.events(entries, count)
	if invariants.Enabled {
		m.checkEvents(events, lastRevision)
	}
	m.r.cfg.Sink.Applied(m.r.cfg.Shard, last, events)
	for i := range entries {
		m.batches[i].Forget()
	}
	return nil
}

// noteRejection logs unexpected rejections. Writes of a deposed owner and repeated batches are
// normal.
func (m *machine) noteRejection(rejection shardstate.Rejection, epoch uint64) {
	switch rejection {
	case shardstate.RevisionNotIncreasing:
		m.r.counters.revisionAlarms.Add(1)
		m.r.log.Error("a write was rejected because its revision is not above the shard's last one",
			zap.Uint64("epoch", epoch), zap.Int64("last-revision", m.LastRevision))
	case shardstate.OutsideSpan, shardstate.NotInitialized:
		m.r.log.Error("a write was rejected", zap.Stringer("reason", rejection), zap.Uint64("epoch", epoch))
	}
}

// events converts the applied batches to events for the sink.
func (m *machine) events(entries []multiraft.Entry, count int) []Event {
	if count == 0 {
		return nil
	}
	sets := make([][]command.Txn, 0, len(entries))
	for i := range entries {
		if shardstate.Rejection(entries[i].Result) == shardstate.Accepted {
			sets = append(sets, m.batches[i].Txns)
		}
	}
	return eventsOf(count, sets...)
}

// eventsOf converts transactions to events for the sink. count is their total number of effects.
func eventsOf(count int, sets ...[]command.Txn) []Event {
	if count == 0 {
		return nil
	}
	events := make([]Event, 0, count)
	kvs := make([]mvccpb.KeyValue, count)
	for _, txns := range sets {
		for i := range txns {
			t := &txns[i]
			// Effects have explicit sub-revisions (Subs) in cross-shard transactions, and in the
			// revisions that a standby copies from its source. In both cases, other shards may have
			// events of the same revision.
			sole := t.Record == nil && t.Subs == nil
			for j := range t.Effects {
				e, kv := &t.Effects[j], &kvs[len(events)]
				kv.Key = e.Key
				kv.ModRevision = t.Revision
				if !e.Tombstone {
					kv.Value = e.Value
					kv.CreateRevision = e.Create
					if e.Create == 0 {
						kv.CreateRevision = t.Revision
					}
					kv.Version = e.Version
					kv.Lease = e.Lease
				}
				events = append(events, Event{Revision: t.Revision, Sub: t.Sub(j), KV: kv, Tombstone: e.Tombstone, Sole: sole})
			}
		}
	}
	return events
}

// applyOther applies a command other than a batch of writes.
func (m *machine) applyOther(e *multiraft.Entry) error {
	var c kvdpb.ShardCommand
	if err := decodeCommand(e.Cmd, &c); err != nil {
		return err
	}
	staged := m.r.store.Load().NewBatch()
	defer staged.Close()
	staged.SetAppliedIndex(e.Index)
	rejection := m.Check(&c)
	e.Result = uint64(rejection)
	if rejection != shardstate.Accepted {
		// Do not count duplicates of lease commands, which the owner proposes routinely (see
		// leaseRecords).
		if c.GetLeases() == nil || rejection != shardstate.OutOfSequence {
			m.r.counters.rejected.Add(1)
		}
		if err := staged.Commit(); err != nil {
			return err
		}
		m.publishProgress(e.Index)
		if x := c.GetTransactions(); x != nil {
			m.noteRejection(rejection, x.GetEpoch())
			m.tellTransactions(x, rejection, e.Index)
		}
		if x := c.GetAbsorb(); x != nil {
			m.tellAbsorb(x, rejection, e.Index)
		}
		m.r.cfg.Sink.Applied(m.r.cfg.Shard, e.Index, nil)
		return nil
	}
	if x := c.GetTransactions(); x != nil {
		return m.applyTransactions(staged, x, e.Index)
	}
	before := m.State
	if err := m.stage(staged, &c); errors.Is(err, errUnfed) {
		return m.skip(staged, e.Index)
	} else if err != nil {
		return err
	}
	direct := m.State.Apply(&c)
	record, err := m.State.Record()
	if err != nil {
		return err
	}
	staged.SetLocal(shardstate.StateRecord, record)
	staged.SetLocal(shardstate.ProgressRecord, m.AppendProgress(nil))
	if err := staged.Commit(); err != nil {
		return err
	}
	m.publish(e.Index)
	m.announce(&c, &before, direct, e.Index)
	m.r.notifyChange()
	return nil
}

// decodeCommand decodes a command, and fails if this build does not understand all of it.
func decodeCommand(cmd []byte, c *kvdpb.ShardCommand) error {
	err := proto.UnmarshalOptions{DiscardUnknown: true}.Unmarshal(cmd, c)
	if err == nil && proto.Size(c) != len(cmd) {
		// A field was probably discarded. Keep it, so that the check below can name it.
		err = proto.Unmarshal(cmd, c)
	} else if err == nil && c.GetTransactions() != nil {
		// These commands are frequent, and comparing sizes is much cheaper than that check.
		return nil
	}
	if err != nil {
		return fmt.Errorf("decode command: %w", err)
	}
	return shardstate.Understood(c)
}

// skip advances the applied index past a raft entry that has no effect.
func (m *machine) skip(staged *mvcc.Batch, index uint64) error {
	if err := staged.Commit(); err != nil {
		return err
	}
	m.publishProgress(index)
	m.r.cfg.Sink.Applied(m.r.cfg.Shard, index, nil)
	return nil
}

// errUnfed means that a replica that joined the group later received only the raft log, although it
// needs a snapshot. The log lacks the initial data of a shard that was created by a split or a
// restore.
var errUnfed = errors.New("a replica that joined has no seed")

// stage adds a command's effects, other than the state record, to the store's batch.
func (m *machine) stage(staged *mvcc.Batch, c *kvdpb.ShardCommand) error {
	switch cmd := c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Init:
		d := cmd.Init.GetDescriptor_()
		if d.GetShard() != m.r.cfg.Shard {
			return fmt.Errorf("init of shard %d in the log of shard %d", d.GetShard(), m.r.cfg.Shard)
		}
		if (d.GetParent() != 0 || d.GetRestored()) && m.Desc == nil {
			if m.r.cfg.Joined {
				// The shard's initial data is not in the raft log, so this newly added replica
				// needed a snapshot but received only the log. It stays uninitialized and applies
				// nothing until it is replaced.
				return errUnfed
			}
			// Continuing would silently lose the data from before the split or restore.
			return fmt.Errorf("%w: replica %d of split-born or restored shard %d has no seed", mvcc.ErrCorrupt, m.r.cfg.Replica, m.r.cfg.Shard)
		}
		if s := shardstate.SpanOf(d); s.Empty() || !keyspace.All().ContainsSpan(s) {
			return fmt.Errorf("init with span %v", s)
		}
	case *kvdpb.ShardCommand_SplitDone:
		staged.DropSpan(shardstate.SpanOf(m.Pending))
		m.dropSeeded(staged)
		return shardstate.DropLeases(staged, m.r.store.Load(), shardstate.SpanOf(m.Pending))
	case *kvdpb.ShardCommand_Leases:
		return shardstate.StageLeases(staged, cmd.Leases)
	case *kvdpb.ShardCommand_Compact:
		staged.SetCompactRevision(cmd.Compact.GetRevision())
	case *kvdpb.ShardCommand_AbsorbChunk:
		return m.stageChunk(staged, cmd.AbsorbChunk)
	case *kvdpb.ShardCommand_AbsorbDiscard:
		return m.stageDiscard(staged)
	case *kvdpb.ShardCommand_Absorb:
		return m.stageAbsorb(staged)
	}
	return nil
}

// announce notifies the owner's runtime, the event sink and the shard manager of a command that was
// just applied.
func (m *machine) announce(c *kvdpb.ShardCommand, before *shardstate.State, direct bool, index uint64) {
	r := m.r
	switch c.GetCommand().(type) {
	case *kvdpb.ShardCommand_Init:
		if before.Desc == nil {
			r.cfg.Sink.Opened(r.cfg.Shard, m.Desc, index, m.LastRevision)
		}
	case *kvdpb.ShardCommand_Claim:
		r.claimed(m.Ownership, before.Ownership, direct, index)
	case *kvdpb.ShardCommand_Serving:
		// Start serving only if this replica is still the raft leader, because it could not write
		// otherwise. If it becomes the leader again, it logs another Serving command.
		if t := r.tenure.Load(); t != nil && t.epoch == m.Ownership.Epoch && r.Leads() {
			t.serve()
		} else {
			r.cfg.OnOwner(r.cfg.Shard, false)
		}
	case *kvdpb.ShardCommand_Release:
		if t := r.tenure.Load(); t != nil && t.epoch == m.Ownership.Epoch {
			t.End()
		}
	case *kvdpb.ShardCommand_Split:
		if t := r.tenure.Load(); t != nil && t.epoch == m.Ownership.Epoch {
			t.narrow(m.Span)
			t.moving.Store(false)
		}
		r.cfg.Sink.Split(m.Desc, m.Pending, index, m.LastRevision)
		r.cfg.OnReshape()
	case *kvdpb.ShardCommand_SplitDone:
		r.cfg.OnReshape()
	default:
		m.announceMerge(c, index)
	}
	r.cfg.Sink.Applied(r.cfg.Shard, index, nil)
}
