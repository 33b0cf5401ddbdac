package health

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/shard"
)

// healthRetry is the pause before a health check queries shards without an owner again.
const healthRetry = 100 * time.Millisecond

var errCopying = errors.New("the cluster rejects reads until its restore or migration has copied all data; run `kvctl status`")

// CheckShards checks that the shards accept clients' reads, that every shard has a serving owner
// that this member can reach, and that the local replicas keep up. The number of messages does not
// grow with the number of shards, and concurrent checks share them.
func (h *Health) CheckShards(ctx context.Context) error {
	if long := h.hung(); long > 0 {
		return fmt.Errorf("this member's disk hangs: a write has not finished for %v", long.Round(time.Second))
	}
	// The probes' own reads bypass access control, which rejects the reads of clients.
	if standby := h.c.Placement.View().Auth.Standby(); standby != nil && standby.Copying {
		return errCopying
	}
	select {
	case result := <-h.shardCheck.DoChan("", func() (any, error) { return nil, h.awaitShards() }):
		return result.Err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// awaitShards waits until every shard has a reachable serving owner. Like a read request, it waits
// for as long as a failover takes before it returns an error.
func (h *Health) awaitShards() error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*h.c.Config.ElectionTimeout+time.Second)
	defer cancel()
	var verdict error
	for {
		infos, _, err := h.settledShards(ctx)
		if verdict != nil && ctx.Err() != nil {
			return verdict // the timeout interrupted this query, so use the previous result
		}
		verdict = err
		if err == nil {
			verdict = unserved(slices.Clone(infos), h.c.Alive)
		}
		if verdict == nil {
			verdict = h.Safety.Routes(ctx, infos)
		}
		if verdict == nil {
			return h.awaitApplied(ctx, infos)
		}
		if !timeutil.Sleep(ctx, healthRetry) {
			return verdict
		}
	}
}

// awaitApplied waits until the local voters have applied what their owners have reported. The read
// in etcd's health check waits for the same, but kvd's reads do not use the local replicas. A
// paused replica cannot catch up, and Safety.CaughtUp reports it with its cause.
func (h *Health) awaitApplied(ctx context.Context, infos []router.ShardInfo) error {
	for _, i := range infos {
		r, ok := h.c.Manager.Replica(i.Descriptor.Shard)
		if !ok || i.Descriptor.VoterOn(h.c.Member) == nil || h.c.Manager.Corrupt(r.Shard()) || h.paused(r.Shard()) {
			continue
		}
		if err := r.AwaitApplied(ctx, i.Status.AppliedIndex); err != nil && ctx.Err() != nil {
			return fmt.Errorf("this member's replica of shard %d has not caught up", r.Shard())
		}
	}
	return nil
}

// unserved returns an error if a shard has no serving owner that is connected to this member.
func unserved(infos []router.ShardInfo, alive func(member uint64) bool) error {
	total := len(infos)
	infos = slices.DeleteFunc(infos, func(i router.ShardInfo) bool {
		return shard.Phase(i.Status.GetPhase()).Serves() && alive(i.Status.OwnerMember)
	})
	if len(infos) == 0 {
		return nil
	}
	return fmt.Errorf("%d of %d shards (for example, shard %d) have no serving owner that this member can reach; run `kvctl status`",
		len(infos), total, infos[0].Descriptor.Shard)
}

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
	ctx context.Context, infos []router.ShardInfo, alive func(member uint64) bool, query func([]*kvdpb.Descriptor) []router.ShardInfo,
) {
	served := func(info router.ShardInfo) bool { return shard.Phase(info.Status.GetPhase()).Serves() }
	down := func(r *kvdpb.Replica) bool { return !alive(r.Member) }
	delay := timeutil.NewBackoff(firstRetry, handoverTimeout/5)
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
		for i, info := range query(again) {
			if served(info) {
				infos[at[i]].Status = info.Status
			}
		}
	}
}
