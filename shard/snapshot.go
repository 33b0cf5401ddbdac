package shard

import (
	"errors"
	"fmt"
	"io"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
)

// Sync implements multiraft.StateMachine.
func (r *Replica) Sync() error {
	if err := r.store.Load().Flush(); err != nil {
		return r.breakDown(fmt.Errorf("shard %d: sync: %w", r.cfg.Shard, err))
	}
	return nil
}

// SyncInBackground implements multiraft.StateMachine.
func (r *Replica) SyncInBackground() error { return r.store.Load().Flush() }

// Flush makes the applied state durable. Before Open there is nothing to flush.
func (r *Replica) Flush() {
	store := r.store.Load()
	if store == nil {
		return
	}
	if err := store.Flush(); err != nil {
		r.log.Debug("flush ahead of a snapshot", zap.Error(err))
	}
}

// PrepareSnapshot implements multiraft.StateMachine.
func (r *Replica) PrepareSnapshot() (any, error) {
	sn := r.store.Load().NewSnapshot()
	if err := sn.Err(); err != nil {
		sn.Close()
		return nil, unreadable(fmt.Errorf("shard %d: prepare snapshot: %w", r.cfg.Shard, err))
	}
	return sn, nil
}

// SaveSnapshot implements multiraft.StateMachine.
func (r *Replica) SaveSnapshot(captured any, w io.Writer, stop <-chan struct{}) error {
	sn := captured.(*mvcc.Snapshot)
	defer sn.Close()
	if err := r.store.Load().WriteSnapshot(sn, w, stop); err != nil {
		return snapshotError(unreadable(fmt.Errorf("shard %d: save snapshot: %w", r.cfg.Shard, err)))
	}
	return nil
}

// RecoverFromSnapshot implements multiraft.StateMachine.
func (r *Replica) RecoverFromSnapshot(src io.Reader, stop <-chan struct{}) error {
	return r.replaceState(func() error { return r.store.Load().ReadSnapshot(src, stop) })
}

// replaceState calls install, which replaces the store's contents, and then loads the new state.
func (r *Replica) replaceState(install func() error) error {
	if err := install(); err != nil {
		return snapshotError(r.breakDown(fmt.Errorf("shard %d: recover from snapshot: %w", r.cfg.Shard, err)))
	}
	had := r.fsm.Pending
	if err := r.fsm.reload(); err != nil {
		return r.breakDown(fmt.Errorf("shard %d: recover from snapshot: %w", r.cfg.Shard, err))
	}
	r.restored()
	if r.fsm.Desc != nil {
		r.withdrawStaged()
		r.cfg.Sink.Restored(r.cfg.Shard, r.fsm.Desc, r.applied.Load(), r.fsm.LastRevision)
	}
	if had != nil || r.fsm.Pending != nil {
		r.cfg.OnReshape()
	}
	r.applied.wake()
	r.notifyChange()
	return nil
}

// restored ends this process's ownership after a raft snapshot was installed. If the snapshot is
// from this owner's epoch, restored completes the writes in flight that the snapshot contains.
// Otherwise their outcome is unknown, and they all fail with an [AmbiguousError].
func (r *Replica) restored() {
	t := r.tenure.Load()
	if t == nil {
		return
	}
	t.End()
	if o := r.fsm.Ownership; o.Epoch == t.epoch {
		t.inSnapshot(o.NextSeq, r.applied.Load())
		return
	}
	// The writes in flight may or may not be in the snapshot.
	t.failInFlight(r.ambiguous(fmt.Errorf("ownership ended within a snapshot")))
}

// snapshotError wraps err in multiraft.ErrStopped if a snapshot was aborted because the replica is
// stopping. It returns other errors unchanged.
func snapshotError(err error) error {
	if errors.Is(err, mvcc.ErrStopped) {
		return fmt.Errorf("%w: %w", multiraft.ErrStopped, err)
	}
	return err
}

var _ transfer.Copyable = (*Replica)(nil)

// Copies lets package multiraft copy the replica as files. It must be called after Open.
func (r *Replica) Copies() transfer.Store { return fileCopies{r.store.Load().Copies(), r} }

// fileCopies implements transfer.Store.
type fileCopies struct {
	transfer.Store
	r *Replica
}

func (c fileCopies) Stage(index, keep uint64) (*transfer.Staging, error) {
	staging, err := c.Store.Stage(index, keep)
	if errors.Is(err, mvcc.ErrCorrupt) {
		err = fmt.Errorf("%w: %w", multiraft.ErrFailed, err) // Install then fails in the same way
	}
	return staging, err
}

func (c fileCopies) Install(index uint64) error {
	return c.r.replaceState(func() error { return c.Store.Install(index) })
}
