package node

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/dustin/go-humanize"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/store/capacity"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// adviseAt is the share of the capacity from which the status advises adding a member.
	// Placement can use at least 80%, and the difference takes the writes that arrive while
	// replicas move. The alert KvdCapacityLow has the same threshold.
	adviseAt = 0.7
	// Moves also need space that does not shrink with the disks. A member receives up to four
	// shards at a time, which may reach 16 MiB on any disk, and their files are twice as large
	// after a split. If the average member has less than workingBytes free, the advice therefore
	// comes earlier, but not before adviseEarliestAt, where replicas begin to move for space.
	workingBytes     = 4 * 2 * 16 << 20
	adviseEarliestAt = 0.5
)

// measureData returns the sizes that the members' reports lack: those of the tenants, and those of
// the shards while a removed member still holds replicas.
func (h *Health) measureData(ctx context.Context) *replication.Space {
	ctx, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(2*reportTimeout, h.c.Config.ElectionTimeout))
	defer cancel()
	v, s := h.c.Placement.View(), replication.NewSpace()
	var asking sync.WaitGroup
	defer asking.Wait()
	if len(v.Tenants()) > 0 {
		asking.Go(func() { s.Tenants = h.c.Tenants.Sizes(ctx) })
	}
	if len(v.Departing) > 0 {
		h.MeasureShards(ctx, s)
	}
	return s
}

// MeasureShards fills in s.Shards and s.Held, and reports whether every shard was measured.
func (h *Health) MeasureShards(ctx context.Context, s *replication.Space) (complete bool) {
	infos, _, _ := h.c.Router.Shards(ctx) // fails only if there are no shards
	for _, i := range infos {
		if i.Status == nil {
			continue
		}
		s.Shards[i.Descriptor.Shard] = i.Status.SizeBytes
		for _, r := range i.Descriptor.Replicas {
			held := i.Status.SizeBytes
			if r.Joining {
				held = i.Joining.GetSizeBytes()
			}
			s.Held[replication.Copy{Shard: i.Descriptor.Shard, Member: r.Member}] = held
		}
	}
	return len(s.Shards) == len(infos)
}

// capacityOf returns nil if the space of a member is unknown.
func capacityOf(c *capacity.Cluster) *kvdpb.StoreCapacity {
	free, known := c.Remaining()
	if !known {
		return nil
	}
	return &kvdpb.StoreCapacity{StoredBytes: c.Stored(), FreeBytes: free}
}

// describeCapacity adds the capacity and its warning to a status. It compares the data with the
// free space, not with the size of the disks, which other programs may share.
func describeCapacity(status *kvdpb.StatusResponse, c *capacity.Cluster, replicas int) {
	for _, m := range status.Members {
		m.ShortfallBytes = c.Shortfall(m.MemberId)
	}
	if status.Capacity = capacityOf(c); status.Capacity == nil {
		return
	}
	warning := &kvdpb.Problem{Kind: kvdpb.Problem_CAPACITY_LOW}
	stored, free := status.Capacity.StoredBytes, status.Capacity.FreeBytes
	used := float64(stored) / float64(max(stored+free, 1))
	providers := slices.DeleteFunc(slices.Clone(status.Members), addsNoCapacityYet)
	freePerMember := free / int64(max(len(providers), 1)) * int64(replicas)
	if used >= adviseAt || used >= adviseEarliestAt && freePerMember < workingBytes {
		warning.What = fmt.Sprintf("the cluster is %.0f%% full: it can hold about %s more", 100*used, humanize.Bytes(uint64(free)))
	}
	for _, m := range status.Removals {
		if missing := c.Shortfall(m.MemberId); missing > 0 && m.Replicas+m.Tenants > 0 {
			warning.MemberId = m.MemberId
			warning.What = fmt.Sprintf("the removal of %s cannot finish: about %s of data fits on no other member",
				m.Name, humanize.Bytes(uint64(missing)))
		}
	}
	if warning.What != "" {
		warning.Advice, status.Capacity.AddMember = capacityAdvice(status, replicas)
		status.Warnings = append(status.Warnings, warning)
	}
}

// addsNoCapacityYet reports whether a member is a learner or has never started.
func addsNoCapacityYet(m *kvdpb.MemberStatus) bool { return m.Learner || m.Name == "" }

func capacityAdvice(status *kvdpb.StatusResponse, replicas int) (advice string, addMember bool) {
	const otherwise = "enlarge the disks and any quotas, or delete keys and compact"
	switch n := len(status.Members); {
	case n < clusterstate.DefaultReplicas && replicas >= n:
		return otherwise + "; with three replicas, only the fourth and later members add capacity", false
	case slices.ContainsFunc(status.Members, addsNoCapacityYet):
		return "a new member adds capacity once it has started and is no longer a learner; otherwise " + otherwise, false
	case len(status.Zones.GetEach()) > 1:
		return "add a member to the zone with the least space, " + otherwise, true
	}
	return "add a member, " + otherwise, true
}

func (h *Health) capacityMetrics() []prometheus.Collector {
	gauge := func(name, help string, value func() int64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() float64 { return float64(value()) })
	}
	return []prometheus.Collector{
		gauge("kvd_capacity_stored_bytes", "Size of the cluster's data on disk, counting one replica; 0 except on the leader.",
			func() int64 { return h.capacity.Load().GetStoredBytes() }),
		gauge("kvd_capacity_free_bytes", "How much more data the cluster can hold; 0 except on the leader.",
			func() int64 { return h.capacity.Load().GetFreeBytes() }),
		gauge("kvd_paused_replicas", "Replicas on this member that take no writes because its disk is full.", h.c.PausedReplicas),
	}
}
