package manager

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// placementView reads and changes the descriptors on behalf of one member.
type placementView struct {
	Placement
	member uint64
}

// described returns a shard's descriptor from placement, or nil if there is none.
func (p placementView) described(id uint64) *kvdpb.Descriptor {
	for _, d := range p.Shards() {
		if d.Shard == id {
			return d
		}
	}
	return nil
}

// holder returns the descriptor of the live shard that contains a key.
func (p placementView) holder(key []byte) *kvdpb.Descriptor {
	for _, d := range p.Shards() {
		if d.Phase == kvdpb.Descriptor_LIVE && (keyspace.Span{Start: d.Start, End: d.End}).Contains(key) {
			return d
		}
	}
	return nil
}

// current reads the placement state linearizably. It returns the shard's descriptor if the
// descriptor still lists this replica on this member, and nil otherwise.
func (p placementView) current(ctx context.Context, id, replica uint64) (*kvdpb.Descriptor, error) {
	if err := p.Barrier(ctx); err != nil {
		return nil, fmt.Errorf("read placement: %w", err)
	}
	d := p.described(id)
	if d == nil {
		return nil, nil
	}
	if d.ReplicaOn(p.member).GetReplica() != replica {
		return nil, nil
	}
	return d, nil
}

func (p placementView) update(ctx context.Context, cmd *kvdpb.PlacementCommand) error {
	_, err := p.Update(ctx, cmd)
	return err
}
