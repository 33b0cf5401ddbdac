package router

import (
	"context"
	"errors"
	"time"

	"github.com/kvd-io/kvd/internal/backoff"
	"github.com/kvd-io/kvd/internal/crossshard"
	"github.com/kvd-io/kvd/internal/pause"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// maxBackoff limits the pause between attempts that an owner keeps rejecting.
const maxBackoff = 200 * time.Millisecond

// backOff slows down a transaction that is rejected repeatedly, as it is by a shard that lacks
// quorum or is blocked. courier.pause is not enough, because any successful request ends it, even
// the release of the attempt's own latches.
func backOff(ctx context.Context, attempt int, cause error) {
	if attempt > 0 && errors.Is(cause, shard.ErrLatchLost) {
		pause.For(ctx, backoff.Delay(minProbeDelay, maxBackoff, attempt))
	}
}

// awaitOwners waits until the shards that seem to lack quorum have a serving owner. The attempt
// would otherwise wait for them while it holds latches in healthy shards, and the latch of a range
// delete can cover a whole shard. This member may be the one that is cut off, so its connections
// only select the shards to query.
func (a *coordinator) awaitOwners(ctx context.Context) error {
	co := a.x.courier
	connected := func(member uint64) bool { return member == co.cfg.Member || co.cfg.Connected(member) }
	// No latch is held while the first part waits.
	for _, p := range a.parts[1:] {
		if crossshard.HasQuorum(co.cfg.Placement.Map().Lookup(p.extent.Start), connected) {
			continue
		}
		// An owner responds that the attempt holds no latches.
		m := a.request(p)
		m.Step = &kvdpb.PartRequest_Touch{Touch: &kvdpb.PartTouch{}}
		if _, err := a.x.sendStep(ctx, p.extent, m, false); err != nil && !errors.Is(err, shard.ErrLatchLost) {
			return err
		}
	}
	return nil
}
