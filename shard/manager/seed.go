package manager

import (
	"context"
	"errors"
	"fmt"

	"github.com/kvd-io/kvd/mvcc"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// seed creates the initial store (the seed) of a split's child shard from the keys that the parent
// has split off, and reports it to the placement group. If the parent's data is corrupt, it calls
// lose for the child instead.
func (sp *splitter) seed(ctx context.Context, a action, lose func(action, *kvdpb.Descriptor, error) error) error {
	child, err := sp.placement.current(ctx, a.shard, a.replica)
	if child == nil || err != nil {
		return err
	}
	parent, ok := sp.replicas.get(child.Parent)
	if !ok || parent.Pending().GetShard() != child.Shard {
		return nil
	}
	if err := sp.makeSeed(ctx, parent, a); errors.Is(err, mvcc.ErrCorrupt) {
		return lose(a, child, err)
	} else if err != nil {
		return fmt.Errorf("make seed: %w", err)
	}
	// Open the store now, because the replica starts as soon as enough members have confirmed their
	// stores.
	sp.engine.OpenAhead(sp.disk.store(a.shard, a.replica))
	return sp.confirm(ctx, a.shard)
}

func (sp *splitter) makeSeed(ctx context.Context, parent *shard.Replica, a action) error {
	select {
	case sp.seeding <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-sp.seeding }()
	return parent.Seed(a.shard, sp.disk.store(a.shard, a.replica))
}

func (sp *splitter) confirm(ctx context.Context, id uint64) error {
	err := sp.placement.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ConfirmSeed{
		ConfirmSeed: &kvdpb.ConfirmSeed{Child: id, Member: sp.member},
	}})
	if err != nil {
		return fmt.Errorf("confirm seed: %w", err)
	}
	return nil
}

// prepare flushes the parent's store ahead of a split. This is only an optimization: creating the
// child's store flushes whatever is left, but requests wait during that time.
func (sp *splitter) prepare(child uint64) {
	if r, ok := sp.replicas.get(sp.placement.described(child).GetParent()); ok {
		r.Flush()
	}
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.mu.shards.at(child).prepared = true
}
