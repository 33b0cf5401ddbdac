package restore

import (
	"bytes"
	"context"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// A shard starts with maxShardBytes before compression. If the members share the store, shards
	// shrink toward minShardBytes until there are shardsPerMember for each member.
	minShardBytes   = 16 << 20
	maxShardBytes   = 512 << 20
	shardsPerMember = 4
	maxShards       = 512
	// spreadTimeout is how long the import waits for a scheduler that makes no progress.
	spreadTimeout = 30 * time.Second
	splitAttempts = 5
)

// prepareShards splits and spreads the shards while they are empty, which copies no data. It
// returns one range for each shard.
func (j *job) prepareShards(ctx context.Context, s *survey) ([]*keyRange, error) {
	j.progress.enter(spreading, 0)
	ranges, err := j.ranges(ctx)
	if err != nil || slices.ContainsFunc(ranges, func(r *keyRange) bool { return r.reached > 1 }) {
		return ranges, err
	}
	now, err := j.spread(ctx) // applies a recent change of the replica count
	if err != nil {
		return nil, err
	}
	keys := slices.DeleteFunc(s.splitKeys(j.shardCount(now, s.bytes)), func(key []byte) bool { return beginsAt(ranges, key) })
	j.progress.enter(splitting, int64(len(keys)))
	for _, key := range keys {
		if err := j.split(ctx, key); ctx.Err() != nil {
			return nil, ctx.Err()
		} else if err != nil { // for example, at a tenant's shard limit
			j.Say("Warning: continuing with larger shards, which need more temporary disk space here, because a split failed: %v", plain(err))
			break
		}
		j.progress.done.Add(1)
	}
	j.progress.enter(spreading, 0)
	if _, err := j.spread(ctx); err != nil {
		return nil, err
	}
	return j.ranges(ctx)
}

func beginsAt(ranges []*keyRange, key []byte) bool {
	return slices.ContainsFunc(ranges, func(r *keyRange) bool { return bytes.Equal(r.keys.Start, key) })
}

// divided reports whether the members hold different parts of the store.
func divided(now *kvdpb.StatusResponse) bool {
	return slices.ContainsFunc(now.Members, func(m *kvdpb.MemberStatus) bool { return m.Replicas < now.Shards.GetTotal() })
}

func (j *job) shardCount(now *kvdpb.StatusResponse, total int64) int {
	each := int64(maxShardBytes)
	if j.ShardBytes > 0 {
		each = j.ShardBytes
	} else if divided(now) {
		each = min(max(total/int64(shardsPerMember*len(now.Members)), minShardBytes), maxShardBytes)
	}
	count := min((total-1)/each+1, maxShards)
	if limit := j.before.Capabilities.GetTenantLimits().GetShards(); limit > 0 {
		count = min(count, int64(limit))
	}
	return int(count)
}

func (j *job) split(ctx context.Context, key []byte) (err error) {
	for range splitAttempts {
		if _, err = j.shards.Split(ctx, &kvdpb.ShardSplitRequest{Key: key}); err == nil || status.Code(err) == codes.PermissionDenied {
			break
		}
		timeutil.Sleep(ctx, time.Second)
		// This waits out an outage, and finds a split whose response was lost.
		if ranges, err := j.ranges(ctx); err != nil || beginsAt(ranges, key) {
			return err
		}
	}
	return err
}

// spread runs the scheduler until it has nothing left to move, and returns the cluster's status.
func (j *job) spread(ctx context.Context) (now *kvdpb.StatusResponse, err error) {
	var last []uint32
	for changed := time.Now(); ; {
		if err := j.retry(ctx, func() (err error) { now, err = j.status(ctx); return err }); err != nil || now.Tenant != "" {
			return now, err // every member of a tenant holds every shard
		}
		var counts []uint32
		for _, m := range now.Members {
			counts = append(counts, m.Replicas)
		}
		if !slices.Equal(counts, last) {
			last, changed = counts, time.Now()
		}
		resp, err := j.shards.Rebalance(ctx, &kvdpb.RebalanceRequest{})
		if err == nil && len(resp.Decisions) == 0 && now.Shards.GetChanging() == 0 || time.Since(changed) > spreadTimeout {
			return now, nil
		}
		if !timeutil.Sleep(ctx, time.Second/2) {
			return nil, ctx.Err()
		}
	}
}

// ranges returns the key range of each shard, and how far an earlier try has filled it.
func (j *job) ranges(ctx context.Context) ([]*keyRange, error) {
	var list *kvdpb.ShardListResponse
	if err := j.retry(ctx, func() (err error) { list, err = j.shards.List(ctx, &kvdpb.ShardListRequest{}); return err }); err != nil {
		return nil, err
	}
	ranges := []*keyRange{newKeyRange(nil)}
	for _, shard := range list.Shards {
		if !shard.StartInternal && len(shard.Start) > 0 {
			ranges[len(ranges)-1].keys.End = shard.Start
			ranges = append(ranges, newKeyRange(shard.Start))
		}
	}
	return ranges, j.inspect(ctx, ranges, nil, func(r *keyRange, s *kvdpb.RestoreRangeStatus) { r.reached = s.Reached })
}
