package shard

import (
	"context"
	"errors"
	"fmt"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/multiraft"
	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/shard/ownership"
)

// Corruption in a replica's store, such as an unreadable block or a missing file, affects only that
// replica.
//
// Most requests and nearly all log entries never touch the corrupt data. So the replica keeps
// voting and serving until package manager has replaced it. Only requests that need the corrupt
// data fail (see Replica.corrupt). If a log entry needs that data, the replica stops applying, so
// that its store stays at a valid log index.

// Prepare opens the replica's store ahead of Open. It reports corruption that prevents a start
// (mvcc.ErrCorrupt), and a lack of resources. If the caller does not start the replica afterward,
// it must call Withdraw.
func (r *Replica) Prepare() error {
	store, err := r.cfg.Engine.Open(r.cfg.Dir)
	if err != nil {
		return fmt.Errorf("shard %d: open: %w", r.cfg.Shard, err)
	}
	r.store.Store(store)
	err = r.fsm.reload()
	if errors.Is(err, mvcc.ErrCorrupt) {
		return errors.Join(fmt.Errorf("shard %d: open: %w", r.cfg.Shard, err), r.Withdraw())
	}
	// Ignore any other error here. Open loads the state again and reports it.
	r.loaded = err == nil
	return nil
}

// Withdraw closes the store that [Replica.Prepare] opened, if the caller decides not to start the
// replica.
func (r *Replica) Withdraw() error {
	if store := r.store.Load(); store != nil {
		return r.closeStore(store)
	}
	return nil
}

// closeStore closes a store. If the store is corrupt, a failure to close it is only logged.
func (r *Replica) closeStore(store *mvcc.Store) error {
	err := store.Close()
	if err == nil {
		return nil
	}
	err = fmt.Errorf("shard %d: close: %w", r.cfg.Shard, err)
	if store.Damage() != nil || r.Failed() != nil || errors.Is(err, mvcc.ErrCorrupt) {
		r.log.Warn("a damaged store did not close cleanly", zap.Error(err))
		return nil
	}
	return err
}

// Failed returns the error that stopped the replica from applying its log, or nil. A broken replica
// still votes.
func (r *Replica) Failed() error {
	if p := r.failed.Load(); p != nil {
		return *p
	}
	return nil
}

// Leads reports whether the replica leads its group.
func (r *Replica) Leads() bool { return r.driver.leading() }

// StepDown transfers raft leadership to another replica, if this one is the leader.
func (r *Replica) StepDown(ctx context.Context, to uint64) error { return r.driver.transfer(ctx, to) }

// Break marks a replica that failed to start as broken.
func (r *Replica) Break(err error) {
	r.failed.CompareAndSwap(nil, &err)
	r.disown()
}

// breakDown stops the replica if an apply error was caused by corruption, and marks the error as
// not fatal to the process.
func (r *Replica) breakDown(err error) error {
	if !errors.Is(err, mvcc.ErrCorrupt) {
		return err
	}
	if r.failed.CompareAndSwap(nil, &err) {
		r.disown()
		if t := r.tenure.Load(); t != nil {
			t.End()
			t.failInFlight(r.ambiguous(err))
		}
		r.notifyChange()
		r.cfg.OnFailed(r.cfg.Shard, err)
	}
	return fmt.Errorf("%w: %w", multiraft.ErrFailed, err)
}

// disown makes the replica report that it knows no owner. A replica that has stopped applying its
// log does not see ownership changes, so the router must ask other replicas.
func (r *Replica) disown() {
	v := *r.view.Load()
	v.Ownership = ownership.State{Epoch: v.Ownership.Epoch}
	r.view.Store(&v)
}

// unreadable converts an error that occurred while reading the store for a raft snapshot.
// Corruption must not be fatal here, because the replica can still apply its log. So unreadable
// wraps a corruption error in multiraft.ErrStopped, which raft does not treat as fatal.
func unreadable(err error) error {
	if errors.Is(err, mvcc.ErrCorrupt) {
		return fmt.Errorf("%w: %w", multiraft.ErrStopped, err)
	}
	return err
}

// corrupt returns the error for a request that needs corrupt data. Nothing was written.
func (r *Replica) corrupt(cause error) error {
	if r.cfg.Replaceable(r.cfg.Shard) {
		// Another replica will take over, so the router should retry.
		return fmt.Errorf("%w: its data is damaged: %w", ErrClosed, cause)
	}
	return &CorruptError{Shard: r.cfg.Shard, Dir: r.cfg.Dir, Cause: cause}
}

// notServing is the error for a request to a replica that does not serve.
func (r *Replica) notServing() error {
	if err := r.Failed(); err != nil && !r.cfg.Replaceable(r.cfg.Shard) {
		return r.corrupt(err)
	}
	return r.notOwner()
}
