package shard

import (
	"context"
	"fmt"

	"github.com/kvd-io/kvd/proto/kvdpb"
)

// Compact proposes that history below rev may be garbage collected. It is idempotent, and does
// nothing on a replica that is not the owner.
func (r *Replica) Compact(ctx context.Context, rev int64) error {
	if !r.Serving() || r.Store().CompactRevision() >= rev {
		return nil
	}
	err := r.proposer.propose(ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Compact{
		Compact: &kvdpb.ShardCompact{Revision: rev}}})
	if err != nil {
		return fmt.Errorf("compact shard %d at revision %d: %w", r.cfg.Shard, rev, err)
	}
	return nil
}

// Nudge proposes a no-op entry and waits until it is applied.
func (r *Replica) Nudge(ctx context.Context) error {
	err := r.proposer.propose(ctx, &kvdpb.ShardCommand{Command: &kvdpb.ShardCommand_Compact{
		Compact: &kvdpb.ShardCompact{Revision: r.Store().CompactRevision()}}})
	if err != nil {
		return fmt.Errorf("shard %d: %w", r.cfg.Shard, err)
	}
	return nil
}
