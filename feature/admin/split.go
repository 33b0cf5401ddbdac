package admin

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/mvcc/keyspace"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// Split splits the shard that contains a user key, making key the start of the right half. It
// returns when both halves are serving. The router forwards the request to the shard's owner.
//
// If a shard already begins at key, Split fails, but the boundary counts as the operator's from
// then on.
func (o *Operations) Split(ctx context.Context, key []byte) (left, right *kvdpb.Descriptor, err error) {
	start := keyspace.User(key)
	if d := o.placement.Map().Lookup(start); d.GetSplitAutomatically() && bytes.Equal(d.Start, start) {
		if _, err := o.update(ctx, clusterstate.Command(&kvdpb.MarkSplit{Shard: d.Shard})); err != nil {
			return nil, nil, err
		}
	}
	return o.router.Split(ctx, key)
}

// SplitAt implements placement.LoadSource.
func (b *Balancer) SplitAt(ctx context.Context, id uint64, keys [][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, splitTimeout)
	defer cancel()
	o := b.o
	idle := func(d *kvdpb.Descriptor) (bool, error) { return clusterstate.Doing(o.placement.Map(), d) == "", nil }
	for _, encoded := range slices.Backward(keys) {
		key, ok := keyspace.UserKey(encoded)
		if !ok {
			return fmt.Errorf("%s is not a user key", keyspace.Format(encoded))
		}
		if err := o.await(ctx, idle, id); err != nil {
			return err
		}
		if err := o.splitAutomatically(ctx, key); err != nil {
			return err
		}
	}
	return nil
}

// splitAutomatically splits a shard, and records that the balancer may merge the halves again. If
// it is interrupted in between, the boundary stays like an operator's.
func (o *Operations) splitAutomatically(ctx context.Context, key []byte) error {
	_, right, err := o.router.Split(ctx, key)
	if err == nil {
		_, err = o.update(ctx, clusterstate.Command(&kvdpb.MarkSplit{Shard: right.Shard, Automatic: true}))
	}
	return err
}

// maxSplitGrowth limits how far the default shard split size grows, as a multiple of its initial
// value. Shards must stay small enough for moves and repairs, which copy whole shards.
const maxSplitGrowth = 8

// grownSplitBytes returns the default size at which shards are split: the initial size times the
// number of shards that an average member holds. The size grows because each additional shard adds
// CPU time to writes and transactions, and a few shards per member are enough for balancing.
//
// The result depends on the number of shards, not on their sizes. If it depended on sizes, a member
// that fails to report its sizes would lower the result and cause splits.
func grownSplitBytes(initial int64, shards []*kvdpb.Descriptor) int64 {
	voters, members := 0, map[uint64]bool{}
	for _, d := range shards {
		for _, r := range d.Replicas {
			if r.LastingVoter() {
				voters, members[r.Member] = voters+1, true
			}
		}
	}
	return initial * int64(min(max(voters/max(len(members), 1), 1), maxSplitGrowth))
}

// memberSize is how much data a member's disk and its quota allow. 0 means no known limit.
type memberSize struct{ disk, quota int64 }

// memberSizes holds the sizes that the members have reported, by member ID.
type memberSizes map[uint64]memberSize

// with returns the sizes of the given members after new reports. It keeps each disk's largest size,
// so that a disk that another program fills for a while causes no splits.
func (known memberSizes) with(members []*kvdpb.Member, reports map[uint64]timedReport) memberSizes {
	sizes := memberSizes{}
	for _, m := range members {
		size := known[m.Id]
		if r := reports[m.Id].report; r != nil {
			size = memberSize{disk: max(size.disk, r.DiskBytes), quota: r.QuotaBytes}
		}
		sizes[m.Id] = size
	}
	return sizes
}

// shardLimit returns the size, including history, at which shards are split by default.
//
// More shards make transactions slower, so the members' sizes count only if shards may have to
// move. Disks count from three members on, because a fourth member must be able to help at once.
// Quotas count only once there is a spare member, because many clusters inherit a small one from
// etcd, and leave enough disk space to split later.
func (known memberSizes) shardLimit(replicas int) int64 {
	spare := len(known) > replicas
	var sizes []int64
	for _, m := range known {
		size := m.disk
		if spare && m.quota > 0 && (size == 0 || m.quota < size) {
			size = m.quota
		}
		if size > 0 && (spare || len(known) >= clusterstate.DefaultReplicas) {
			sizes = append(sizes, size)
		}
	}
	return replication.ShardLimit(sizes, replicas)
}

// reportSize adds the member's size to a report. A tenant has none, because its shards move between
// hosts only together.
func (o *Operations) reportSize(report *kvdpb.LoadReport) {
	if o.cfg.Tenant {
		return
	}
	report.QuotaBytes = max(o.cfg.QuotaBytes, 0)
	if free, known := o.cfg.FreeBytes(); known {
		report.DiskBytes = free
		o.cfg.Manager.Each(func(r *shard.Replica) bool {
			report.DiskBytes += r.Sizes().DiskBytes
			return true
		})
	}
}
