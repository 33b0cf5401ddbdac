package router

import (
	"context"
	"errors"
	"time"

	"github.com/kvd-io/kvd/internal/base/backoff"
	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/store/crossshard"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// maxBackoff limits the pause between the attempts of a cross-shard transaction that an owner keeps
// rejecting.
const maxBackoff = 200 * time.Millisecond

// backOff delays the retry of a transaction that is rejected repeatedly, for example by a shard
// that lacks quorum or is blocked. The normal wait between retries (shardClient.pause) would be too
// short, because it ends as soon as any request to the shard succeeds. That includes the
// transaction's own request to release its latches.
func backOff(ctx context.Context, attempt int, cause error) {
	if attempt > 0 && errors.Is(cause, shard.ErrLatchLost) {
		timeutil.Sleep(ctx, backoff.Delay(minProbeDelay, maxBackoff, attempt))
	}
}

// awaitOwners runs before the transaction takes any latch. It finds the transaction's shards that
// seem to lack quorum, and waits until each has a serving owner. Otherwise the transaction would
// wait for such a shard while its latches block healthy shards. The latch of a range delete can
// block a whole shard.
//
// A shard seems to lack quorum if this member is not connected to a majority of the shard's voters.
// That is only a hint, because this member itself may be partitioned. So awaitOwners asks the
// owner.
func (a *latchedTxn) awaitOwners(ctx context.Context) error {
	sc := a.x.shardClient
	// Skip the first shard. It is latched first, so the transaction holds no latch while it waits
	// for that shard.
	for _, p := range a.parts[1:] {
		if crossshard.HasQuorum(sc.cfg.Placement.Map().Lookup(p.extent.Start), sc.connected) {
			continue
		}
		// Test whether the owner is serving by sending it a keepalive for the transaction's
		// latches. The transaction holds no latches yet, so ErrLatchLost is the expected response
		// of a serving owner.
		m := a.request(p)
		m.Step = &kvdpb.PartRequest_Touch{Touch: &kvdpb.PartTouch{}}
		if _, err := a.x.sendStep(ctx, p.extent, m, false); err != nil && !errors.Is(err, shard.ErrLatchLost) {
			return err
		}
	}
	return nil
}

// connected reports whether requests can be sent to a member, which may be this one.
func (sc *shardClient) connected(member uint64) bool {
	return member == sc.cfg.Member || sc.cfg.Connected(member)
}
