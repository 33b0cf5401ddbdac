package shard

import (
	"bytes"
	"context"
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard/shardstate"
)

// Split splits the child's span off this shard. It must be called on the owner. generation is the
// new generation of parent and child.
//
//  1. The child's whole span is latched for writing, which waits for current requests.
//  2. The owner stops serving that span for the rest of its epoch. If the next epoch begins before
//     the split has applied, the split never applies, and the next owner serves the whole shard.
//  3. Split is proposed, with retries. It applies at most once per epoch.
//
// The callback begin, which may be nil, is called between steps 1 and 2. It is the last chance to
// abort the split, by returning an error.
//
// An error that wraps ErrSplitAborted means that nothing was proposed and the
// span is served as before. After any other error the split may have applied or
// may apply yet.
func (r *Replica) Split(ctx context.Context, child *kvdpb.Descriptor, generation uint64, begin func() error) error {
	t := r.tenure.Load()
	abort := func(err error) error {
		return fmt.Errorf("shard %d: %w: %w", r.cfg.Shard, ErrSplitAborted, err)
	}
	if t == nil || !t.Serves() {
		return abort(r.notOwner())
	}
	right := keyspace.Span{Start: bytes.Clone(child.GetStart()), End: bytes.Clone(child.GetEnd())}
	c := &kvdpb.ShardSplit{Epoch: t.epoch, Child: child, Generation: generation}
	t.rangeWrites.Add(1)
	defer t.rangeWrites.Add(-1)
	guard, err := t.latchSpan(ctx, right)
	if err != nil {
		return abort(err)
	}
	if begin != nil {
		if err := begin(); err != nil {
			t.latches.Release(guard)
			return abort(err)
		}
	}
	// Stop serving the keys that are split off. The latch excludes concurrent splits of this shard,
	// but an earlier split may be unfinished. In that case t.freeze fails.
	if err := t.freeze(c, right); err != nil {
		t.latches.Release(guard)
		return abort(err)
	}
	// Requests that were waiting for the latch, and new requests, now find that the span is no
	// longer served.
	t.latches.Release(guard)
	// Wait until pending lease revocations are applied. The owner has already stopped serving the
	// split-off keys. If the split fails from here on, those keys stay unavailable until the next
	// ownership epoch, so end this epoch on an error.
	if err := t.leaseLog.awaitLeaders(ctx); err != nil {
		t.End()
		return fmt.Errorf("split shard %d: wait for revocations: %w", r.cfg.Shard, err)
	}
	return t.proposeFrozen(ctx, "split", &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Split{Split: c}}, func() bool {
		p := r.Pending()
		return p != nil && p.GetShard() == child.GetShard()
	})
}

// freeze makes the owner stop serving the keys that a split moves to the new shard (the span
// right). It fails if the split is not valid in the shard's current state.
func (t *tenure) freeze(c *kvdpb.ShardSplit, right keyspace.Span) error {
	t.freezing.Lock()
	defer t.freezing.Unlock()
	v := t.view()
	served := *t.served.Load()
	s := v.State()
	switch rejection := s.CheckSplit(c); {
	case rejection != shardstate.Accepted:
		return &RejectedError{Rejection: rejection}
	case !bytes.Equal(served.End, right.End):
		return &RejectedError{Rejection: shardstate.SplitPending}
	case !t.Serves():
		return t.NotOwner()
	}
	t.moving.Store(true)
	t.narrow(keyspace.Span{Start: served.Start, End: right.Start})
	return nil
}

// SplitDone removes the split-off keys from this shard's store, once the child shard no longer
// needs them. It must be called on the owner, and is idempotent.
func (r *Replica) SplitDone(ctx context.Context, child uint64) error {
	_, epoch := r.Owner()
	err := r.proposer.propose(ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_SplitDone{
		SplitDone: &kvdpb.ShardSplitDone{Epoch: epoch, Child: child}}})
	var rejected *RejectedError
	if errors.As(err, &rejected) && rejected.Rejection == shardstate.NoSuchSplit {
		return nil
	}
	if err != nil {
		return fmt.Errorf("shard %d: end split of child %d: %w", r.cfg.Shard, child, err)
	}
	return nil
}

// Seed durably creates, in dir, the initial store for this member's replica of the child shard of
// an unfinished split. It does nothing if dir exists. It may be repeated at any time during the
// split, because the result depends only on the Split entry and on the split-off keys, which no
// longer change. It fails if this replica has no unfinished split with that child.
func (r *Replica) Seed(child uint64, dir string) error {
	parent := r.store.Load()
	record, err := parent.GetLocal(shardstate.StateRecord)
	if err != nil {
		return fmt.Errorf("shard %d: read state: %w", r.cfg.Shard, err)
	}
	var s shardstate.State
	if err := s.Load(record, nil); err != nil {
		return fmt.Errorf("shard %d: %w", r.cfg.Shard, err)
	}
	if s.Pending.GetShard() != child {
		return fmt.Errorf("shard %d: no split to child %d is pending", r.cfg.Shard, child)
	}
	local, err := s.Seed()
	if err == nil {
		err = shardstate.SeedLeases(local, parent, shardstate.SpanOf(s.Pending))
	}
	if err == nil {
		err = s.SeedPartners(parent, s.PendingRevision, local)
	}
	if err != nil {
		return err
	}
	if err := shardstate.SeedRecords(parent, shardstate.SpanOf(s.Pending), local); err != nil {
		return fmt.Errorf("shard %d: seed of child %d: %w", r.cfg.Shard, child, err)
	}
	if err := r.cfg.Engine.Seed(dir, parent, shardstate.SpanOf(s.Pending), s.PendingRevision, local); err != nil {
		return fmt.Errorf("shard %d: seed of child %d: %w", r.cfg.Shard, child, err)
	}
	return nil
}
