package integrity

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// initialTimeout limits the comparison of one shard at startup.
const initialTimeout = 20 * time.Second

// openPollInterval is how often compareOpen checks whether a replica is open.
const openPollInterval = 20 * time.Millisecond

// Verify compares all local replicas with those of the reachable members, before this member serves
// clients. It fails if a replica matches none of the replicas that it was compared with, because
// this member would then serve corrupt data.
func (c *Checker) Verify(ctx context.Context) error {
	for _, d := range c.cfg.Live() {
		if !slices.ContainsFunc(d.Replicas, func(r *kvdpb.Replica) bool { return r.Member == c.cfg.Member && !r.Joining }) {
			continue
		}
		id := d.Shard
		bounded, cancel := context.WithTimeout(ctx, initialTimeout)
		found, unfinished := c.compareOpen(bounded, id)
		cancel()
		if err := ctx.Err(); err != nil {
			return fmt.Errorf("compare shard %d with other members: %w", id, err)
		}
		if unfinished != nil {
			c.log.Info("a shard could not be compared with other members at start", zap.Uint64("shard", id), zap.Error(unfinished))
		}
		if found != nil {
			return fmt.Errorf("the data of shard %d at revision %d differs from that of all other members that were queried: %v",
				id, found.revision, found.show())
		}
	}
	return nil
}

// compareOpen waits until the local replica of a shard is open, and then compares the shard. It
// returns the first part in which the local replica matches no other, or nil. The error says why
// the comparison was incomplete.
func (c *Checker) compareOpen(ctx context.Context, id uint64) (*comparison, error) {
	for range timeutil.Every(ctx, openPollInterval) {
		if r, ok := c.cfg.Replicas.Replica(id); ok && r.Descriptor() != nil {
			p := c.newPass(id)
			for more := true; more; more = p.next() {
				if found := p.compare(ctx); found != nil && found.alone() {
					return found, nil
				}
			}
			return nil, p.err
		}
	}
	return nil, ctx.Err()
}

// alone reports whether this member's key hash or lease hash matches that of no other member.
func (c *comparison) alone() bool {
	return c.hashes.alone(c.own) || c.leases.alone(c.own)
}

func (h hashes) alone(own uint64) bool {
	for member, hash := range h {
		if member != own && hash == h[own] {
			return false
		}
	}
	return len(h) > 1
}
