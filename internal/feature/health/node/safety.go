package node

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/base/backoff"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// receiving lists the shards of which this member is receiving a copy.
func (h *Health) receiving() (shards []uint64) {
	for _, p := range h.c.Raft.Copies().Incoming() {
		if cluster, shard := h.c.SplitGroup(p.Group); cluster == h.c.Number {
			shards = append(shards, shard)
		}
	}
	return shards
}

// missingTenants implements safety.Config.MissingTenants.
func (h *Health) missingTenants(own, anywhere bool) error {
	for _, p := range h.c.Raft.Copies().Incoming() {
		if err := h.c.Tenants.Receiving(h.c.SplitGroup(p.Group)); err != nil {
			return err
		}
	}
	return h.c.Tenants.Missing(own, anywhere)
}

// readyPoll is how often AwaitReady checks.
const readyPoll = 10 * time.Millisecond

// AwaitReady returns nil as soon as this member is ready. It waits for two election timeouts, which
// is enough for a member that has just started and has little to catch up with.
func (h *Health) AwaitReady(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 2*h.c.Config.ElectionTimeout)
	defer cancel()
	for delay := backoff.New(readyPoll, 10*readyPoll); ; {
		if err := h.Safety.Ready(); err == nil || !delay.Wait(ctx) {
			return err
		}
	}
}

// stopCostTimeout limits how long a stopping member checks whether the cluster still needs it (see
// LogStopCost). The check runs while the clients' last requests finish.
const stopCostTimeout = time.Second

// LogStopCost logs a warning if the cluster still needs this stopping member, unless other members
// are stopping too. The channel is closed when the check is done.
func (h *Health) LogStopCost() <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		ctx, cancel := context.WithTimeout(context.Background(), stopCostTimeout)
		defer cancel()
		cost := h.Safety.StopCost(ctx)
		leaves := func(other *kvdpb.Member) bool { return h.c.Placement.Leaves(other.Id) }
		if cost != "" && !slices.ContainsFunc(h.c.Placement.Members(), leaves) {
			h.c.Log.Warn("shutting down although the cluster still needs this member for quorum", zap.String("cost", cost))
		}
	}()
	return done
}
