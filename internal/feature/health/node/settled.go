package node

import (
	"context"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/base/backoff"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

const (
	// handoverTimeout is how long a health check waits for shards whose ownership is being handed
	// over.
	handoverTimeout = 500 * time.Millisecond
	// firstRetry is the first pause before shards without an owner are queried again.
	firstRetry = 10 * time.Millisecond
)

// settledShards returns the status of all shards for health checks, and waits briefly for shards
// that have no owner. An ownership handover leaves a shard without an owner for a moment. That is
// common among thousands of shards, and must not be reported as a problem.
func (h *Health) settledShards(ctx context.Context) ([]router.ShardInfo, uint64, error) {
	waiting, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	infos, version, err := h.c.Router.ShardsBriefly(ctx)
	awaitOwners(waiting, infos, h.c.Alive, func(these []*kvdpb.Descriptor) []router.ShardInfo {
		newer, _, _ := h.c.Router.ShardsAmong(waiting, func([]*kvdpb.Descriptor) []*kvdpb.Descriptor { return these })
		return newer
	})
	return infos, version, err
}

// awaitOwners repeatedly queries the shards that have no owner although all their members are up,
// and updates infos with the reports of the new owners. It returns when no such shard is left or
// ctx ends.
func awaitOwners(
	ctx context.Context, infos []router.ShardInfo, alive func(member uint64) bool, ask func([]*kvdpb.Descriptor) []router.ShardInfo,
) {
	served := func(info router.ShardInfo) bool { return shard.Phase(info.Status.GetPhase()).Serves() }
	down := func(r *kvdpb.Replica) bool { return !alive(r.Member) }
	delay := backoff.New(firstRetry, handoverTimeout/5)
	for {
		var at []int
		var again []*kvdpb.Descriptor
		for i, info := range infos {
			if !served(info) && !slices.ContainsFunc(info.Descriptor.Replicas, down) {
				at, again = append(at, i), append(again, info.Descriptor)
			}
		}
		if len(again) == 0 || !delay.Wait(ctx) {
			return
		}
		for i, info := range ask(again) {
			if served(info) {
				infos[at[i]].Status = info.Status
			}
		}
	}
}
