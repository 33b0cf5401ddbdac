package operations

import (
	"github.com/kvd-io/kvd/internal/store/capacity"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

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
	return capacity.ShardLimit(sizes, replicas)
}

// reportSize adds the member's size to a report. A tenant has none, because its shards move between
// hosts only together.
func (o *Operations) reportSize(report *kvdpb.LoadReport) {
	if o.cfg.Tenant || o.cfg.FreeBytes == nil {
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
