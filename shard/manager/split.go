package manager

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// Split splits the shard that contains an encoded key, making key the start of the right half. This
// member must own the shard; otherwise a *shard.NotOwnerError names the owner. It returns both
// halves once they are in the range map.
//
// Splits of one shard queue: a second one waits until the first is done on every
// replica, or until ctx ends. CancelSplits ends the wait as well.
func (m *Manager) Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	return m.splits.split(ctx, key)
}

func (sp *splitter) split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	parent := sp.placement.holder(key)
	if parent == nil {
		return nil, nil, status.Errorf(codes.NotFound, "kvd: no shard holds %s", keyspace.Format(key))
	}
	if bytes.Equal(parent.Start, key) {
		return nil, nil, status.Errorf(codes.FailedPrecondition, "kvd: shard %d already begins at %s",
			parent.Shard, keyspace.Format(key))
	}
	r, ok := sp.replicas.get(parent.Shard)
	if !ok || !r.Serving() {
		return nil, nil, sp.notOwner(parent.Shard, r)
	}
	var members []uint64
	for _, replica := range parent.Replicas {
		members = append(members, replica.Member)
	}
	if err := sp.checkCapacity(ctx, members); err != nil {
		return nil, nil, err
	}
	s := sp.beginSplit(ctx, parent.Shard, key)
	defer sp.endSplit(s)
	for {
		// An earlier owner may have reserved a child shard for a split. Catch up with the placement
		// group, so that sp.reserve sees that reservation.
		_, epoch := r.Owner()
		if err := sp.placement.Barrier(s.ctx); err != nil {
			return nil, nil, s.reason(fmt.Errorf("reserve the new shard: %w", err))
		}
		config := sp.placement.described(parent.Shard).GetConfig()
		release, err := sp.reserve(s.ctx, parent.Shard, r)
		if err != nil {
			return nil, nil, s.reason(err)
		}
		if now := sp.placement.holder(key); now.GetShard() != parent.Shard {
			// Another split, which this call had to wait for, has moved the key to a different
			// shard. Start again.
			release()
			sp.endSplit(s)
			return sp.split(ctx, key)
		}
		child, err := sp.propose(s, r, epoch)
		release()
		if err == nil {
			return sp.awaitLive(ctx, parent.Shard, child.Shard)
		}
		// Retry only if the split has collided with a replica change. In that case the placement
		// group rejected the split as busy, and the shard's set of replicas has changed since.
		// sp.reserve cannot prevent this, because the scheduler may start a new replica change
		// right after sp.reserve returns.
		if !errors.As(err, &busyError{}) || sp.placement.Barrier(s.ctx) != nil || sp.placement.described(parent.Shard).GetConfig() == config {
			return nil, nil, s.reason(err)
		}
	}
}

// busyError means that placement rejected a split because of another operation on the shard.
type busyError struct{ error }

func (e busyError) Unwrap() error { return e.error }

func (sp *splitter) notOwner(id uint64, r *shard.Replica) error {
	if r == nil {
		return &shard.NotOwnerError{Shard: id}
	}
	owner, epoch := r.Owner()
	if owner == sp.member {
		owner = 0
	}
	return &shard.NotOwnerError{Shard: id, Owner: owner, Epoch: epoch}
}

// reserve gives the caller exclusive use of a shard for a split. It waits until the shard has no
// other step, split or replica change in progress. It then blocks new steps and splits until
// release is called.
//
// reserve also waits until the placement group has dropped the child shard of any earlier, aborted
// split. Otherwise BeginSplit would return that child again for the same key, and a delayed
// AbortSplit could then remove it.
func (sp *splitter) reserve(ctx context.Context, id uint64, r *shard.Replica) (release func(), err error) {
	for {
		changed := sp.runner.next()
		claimed, err := sp.runner.claim(id, func() bool { return sp.splitting(id, r) == nil && !sp.reshaped(id) })
		if err != nil {
			return nil, err
		}
		if claimed {
			return func() { sp.runner.free(id) }, nil
		}
		select {
		case <-changed:
		case <-sp.runner.ctx.Done():
			return nil, shard.ErrClosed
		case <-ctx.Done():
			if sp.reshaped(id) {
				return nil, status.Errorf(codes.Unavailable, "kvd: replicas of shard %d are being added or removed", id)
			}
			if p := sp.splitting(id, r); p != nil {
				return nil, status.Errorf(codes.Unavailable,
					"kvd: shard %d is still being split into shard %d: not every new replica has its data yet (is a member down?)",
					id, p.GetShard())
			}
			return nil, ctx.Err()
		}
	}
}

// reshaped reports whether replicas of a shard are being added or removed.
func (sp *splitter) reshaped(id uint64) bool {
	d := sp.placement.described(id)
	return d != nil && d.Changing() != nil
}

// splitting returns the child of the shard's unfinished split, whether the child is only reserved
// in the placement group or the split is already logged. It returns nil if there is none.
func (sp *splitter) splitting(id uint64, r *shard.Replica) *kvdpb.Descriptor {
	for _, d := range sp.placement.Shards() {
		if d.Parent == id && d.Phase == kvdpb.Descriptor_SEEDING {
			return d
		}
	}
	return r.Pending()
}

// propose reserves the child shard in the placement group, and has the owner log the split. The
// split is logged only in the given ownership epoch, because the owner of any later epoch may abort
// the reservation.
func (sp *splitter) propose(s *split, r *shard.Replica, epoch uint64) (*kvdpb.Descriptor, error) {
	ctx := s.ctx
	generation := r.Descriptor().GetGeneration()
	res, err := sp.placement.Update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_BeginSplit{
		BeginSplit: &kvdpb.BeginSplit{Parent: r.Shard(), Generation: generation, Key: s.key},
	}})
	if err != nil {
		if res.GetRejection() == kvdpb.PlacementResult_BUSY {
			err = busyError{err}
		}
		return nil, fmt.Errorf("reserve the new shard: %w", err)
	}
	child := res.GetDescriptor_()
	sp.setProposed(r.Shard(), proposal{child: child.Shard, epoch: epoch})
	// Flush the store now, to shorten the time for which the split blocks requests. The other
	// replicas flush when they see the reservation.
	r.Flush()
	err = r.Split(ctx, child, child.Generation, func() error {
		if _, now := r.Owner(); now != epoch {
			return sp.notOwner(r.Shard(), r)
		}
		return sp.passSplit(s)
	})
	if errors.Is(err, shard.ErrSplitAborted) {
		// The split was not proposed and never will be. Forget the proposal, so that the manager's
		// next step removes the reserved child shard.
		sp.setProposed(r.Shard(), proposal{})
	}
	if err != nil {
		return nil, fmt.Errorf("split shard %d: %w", r.Shard(), err)
	}
	return child, nil
}

// awaitLive waits until the child shard of a split is in the range map and has a serving owner.
func (sp *splitter) awaitLive(ctx context.Context, parent, child uint64) (left, right *kvdpb.Descriptor, err error) {
	for {
		changed := sp.runner.next()
		left, right = nil, nil
		for _, d := range sp.placement.Shards() {
			switch {
			case d.Shard == parent:
				left = d
			case d.Shard == child && d.Phase == kvdpb.Descriptor_LIVE:
				right = d
			}
		}
		if right != nil && left != nil && sp.owned(child) {
			return left, right, nil
		}
		select {
		case <-changed:
		case <-sp.runner.ctx.Done():
			return nil, nil, shard.ErrClosed
		case <-ctx.Done():
			return nil, nil, fmt.Errorf("shard %d was split into shard %d, which is not serving yet: %w", parent, child, ctx.Err())
		}
	}
}

// owned reports whether the shard has a serving owner as far as this member knows.
func (sp *splitter) owned(id uint64) bool {
	r, ok := sp.replicas.get(id)
	if !ok {
		return false
	}
	if r.Serving() {
		return true
	}
	owner, _ := r.Owner()
	return owner != 0 && owner != sp.member
}

// splitter splits shards. It proposes a split on the parent's owner (split.go), creates the child's
// initial store on every member (seed.go), and cancels splits that were not logged (cancel.go).
type splitter struct {
	member    uint64
	placement placementView
	replicas  *replicaTable
	runner    *runner
	log       *zap.Logger
	disk      *disk
	engine    *mvcc.Engine
	// checkCapacity and bind are Config.CheckCapacity and Config.Bind.
	checkCapacity func(ctx context.Context, members []uint64) error
	bind          func(shard uint64) shard.Raft
	// seeding is a semaphore that limits how many initial stores are created concurrently.
	seeding chan struct{}

	mu struct {
		sync.Mutex
		// splits holds this process's splits that can still be canceled.
		splits map[*split]bool
		shards perShard[splitState]
	}
}

// splitState is what this process has done for the splits that involve one shard.
type splitState struct {
	// proposed is the last split of the shard that this process has started.
	proposed proposal
	// prepared is set once the parent's local store has been flushed for the split that creates
	// this shard.
	prepared bool
}

// proposal identifies a split that this process has begun, by the child's shard ID and the parent's
// ownership epoch.
type proposal struct{ child, epoch uint64 }

func (sp *splitter) state(id uint64) splitState {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	return sp.mu.shards.get(id)
}

func (sp *splitter) setProposed(parent uint64, p proposal) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.mu.shards.at(parent).proposed = p
}

// started records that a shard's local replica is running, and so needs no preparation.
func (sp *splitter) started(id uint64) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.mu.shards.at(id).prepared = false
}

// forget drops the state of shards that no longer exist.
func (sp *splitter) forget(all []*kvdpb.Descriptor) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.mu.shards.prune(all, nil)
}
