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
// has split off, and reports it to the placement group.
func (m *Manager) seed(ctx context.Context, a action) error {
	child, err := m.current(ctx, a.shard, a.replica)
	if child == nil || err != nil {
		return err
	}
	parent, ok := m.Replica(child.Parent)
	if !ok || parent.Pending().GetShard() != child.Shard {
		return nil
	}
	if err := m.makeSeed(ctx, parent, a); errors.Is(err, mvcc.ErrCorrupt) {
		r, failed := m.replica(a, child)
		if failed == nil {
			m.lose(replicaID{a.shard, a.replica}, r, err)
		}
		return failed
	} else if err != nil {
		return fmt.Errorf("make seed: %w", err)
	}
	// Open the store now, because the replica starts as soon as enough members have confirmed their
	// stores.
	m.cfg.Engine.OpenAhead(m.disk.store(a.shard, a.replica))
	return m.confirm(ctx, a.shard)
}

func (m *Manager) makeSeed(ctx context.Context, parent *shard.Replica, a action) error {
	select {
	case m.seeding <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-m.seeding }()
	return parent.Seed(a.shard, m.disk.store(a.shard, a.replica))
}

func (m *Manager) confirm(ctx context.Context, id uint64) error {
	err := m.update(ctx, &kvdpb.PlacementCommand{Command: &kvdpb.PlacementCommand_ConfirmSeed{
		ConfirmSeed: &kvdpb.ConfirmSeed{Child: id, Member: m.cfg.Member},
	}})
	if err != nil {
		return fmt.Errorf("confirm seed: %w", err)
	}
	return nil
}
