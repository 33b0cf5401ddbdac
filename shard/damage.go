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

// Part of a replica's store may turn out to be lost: a block that cannot be read, a file that is
// gone. That is this replica's trouble alone.
//
// Most requests, and nearly all that is applied, never touch what is lost. So the replica goes on,
// votes, and answers what it can, until package manager has had it replaced. What does need it ends
// in damaged. Only where apply needs it the replica breaks down: it applies nothing from there on,
// so that its store stays at an index from which the log could go on.

// Prepare opens the replica's store ahead of Open, which finds it open. It tells damage that keeps
// the replica from starting (mvcc.ErrCorrupt), and what the member lacks to open it. If the replica
// is not started then, Withdraw must follow.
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
	// Other errors are Open's to tell.
	r.loaded = err == nil
	return nil
}

// Withdraw closes the store of a replica that was prepared and is not started.
func (r *Replica) Withdraw() error {
	if store := r.store.Load(); store != nil {
		return r.closeStore(store)
	}
	return nil
}

// closeStore closes a store. What goes wrong in a damaged one says nothing new.
func (r *Replica) closeStore(store *mvcc.Store) error {
	err := store.Close()
	if err == nil {
		return nil
	}
	err = fmt.Errorf("shard %d: close: %w", r.cfg.Shard, err)
	if store.Damage() != nil || r.Broken() != nil || errors.Is(err, mvcc.ErrCorrupt) {
		r.log.Warn("a damaged store did not close cleanly", zap.Error(err))
		return nil
	}
	return err
}

// Broken returns why the replica cannot apply its log any more; nil if it can. One that is broken
// still votes.
func (r *Replica) Broken() error {
	if p := r.broken.Load(); p != nil {
		return *p
	}
	return nil
}

// Leads tells whether the replica leads its group.
func (r *Replica) Leads() bool { return r.driver.leading() }

// StepDown has another replica lead the group, if this one does.
func (r *Replica) StepDown(ctx context.Context, to uint64) error { return r.driver.transfer(ctx, to) }

// Break makes a replica that could not be started one that says why.
func (r *Replica) Break(err error) {
	r.broken.CompareAndSwap(nil, &err)
	r.disown()
}

// breakDown ends the replica's service if an error of apply is from damage. It passes the
// error on, as one that does not end the process then.
func (r *Replica) breakDown(err error) error {
	if !errors.Is(err, mvcc.ErrCorrupt) {
		return err
	}
	if r.broken.CompareAndSwap(nil, &err) {
		r.disown()
		if t := r.tenure.Load(); t != nil {
			t.End()
			t.forsake(r.ambiguous(err))
		}
		r.notifyChange()
		r.cfg.OnBroken(r.cfg.Shard, err)
	}
	return fmt.Errorf("%w: %w", multiraft.ErrBroken, err)
}

// disown forgets who owns the shard: the replica does not learn any more who does, so that whoever
// asks it is to ask others.
func (r *Replica) disown() {
	v := *r.view.Load()
	v.Ownership = ownership.State{Epoch: v.Ownership.Epoch}
	r.view.Store(&v)
}

// unreadable keeps the process from ending because a snapshot could not be read: the replica may
// well apply on.
func unreadable(err error) error {
	if errors.Is(err, mvcc.ErrCorrupt) {
		return fmt.Errorf("%w: %w", multiraft.ErrStopped, err)
	}
	return err
}

// damaged is the error for a request that needs what is lost. Nothing was written.
func (r *Replica) damaged(cause error) error {
	if r.cfg.Spared(r.cfg.Shard) {
		// Another replica takes over: the request is to wait for that.
		return fmt.Errorf("%w: its data is damaged: %w", ErrClosed, cause)
	}
	return &DamagedError{Shard: r.cfg.Shard, Dir: r.cfg.Dir, Cause: cause}
}

// notServing is the error for a request to a replica that does not serve.
func (r *Replica) notServing() error {
	if err := r.Broken(); err != nil && !r.cfg.Spared(r.cfg.Shard) {
		return r.damaged(err)
	}
	return r.notOwner()
}
