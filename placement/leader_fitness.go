package placement

import "context"

// FitToLead reports whether another member has caught up and is healthy enough to become the
// sequencer. A member with a slow disk does not qualify, because it would hand the role back.
func (n *Node) FitToLead(ctx context.Context, member uint64) bool {
	return n.Ready(ctx, member) && (n.cfg.Accepts == nil || n.cfg.Accepts(ctx, member))
}
