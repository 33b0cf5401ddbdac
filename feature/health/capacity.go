package health

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/dustin/go-humanize"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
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
// the shards while a removed member still holds replicas or a shard needs a copy.
func (h *Health) measureData(ctx context.Context) *replication.Space {
	ctx, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(2*reportTimeout, h.c.Config.ElectionTimeout))
	defer cancel()
	v, s := h.c.Placement.View(), replication.NewSpace()
	var querying sync.WaitGroup
	defer querying.Wait()
	if len(v.Tenants()) > 0 {
		querying.Go(func() { s.Tenants = h.c.Tenants.Sizes(ctx) })
	}
	if snap := h.c.Placement.Snapshot(v); len(v.Departing) > 0 || snap.ShardPlan().NeedsCopies() {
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
func capacityOf(c *replication.Capacity) *kvdpb.StoreCapacity {
	free, known := c.Remaining()
	if !known {
		return nil
	}
	return &kvdpb.StoreCapacity{StoredBytes: c.Stored(), FreeBytes: free, ReplicaLimit: uint32(c.ReplicaLimit())}
}

// describeCapacity adds the capacity and its warning to a status, and returns the limits that other
// advice must respect. It compares the data with the free space, not with the size of the disks,
// which other programs may share.
func describeCapacity(status *kvdpb.StatusResponse, c *replication.Capacity, replicas int, waiting waitingCopies) spaceLimits {
	for _, m := range AllMembers(status) {
		m.ShortfallBytes, m.TenantBytes = c.Shortfall(m.MemberId), c.TenantBytes(m.MemberId)
	}
	// Each finding replaces the less urgent ones before it.
	warning := &kvdpb.Problem{Kind: kvdpb.Problem_CAPACITY_LOW}
	if status.Capacity = capacityOf(c); status.Capacity != nil {
		warning.What = describeFullness(status, c, replicas)
	}
	limits := spaceLimits{waitingCopies: waiting, replicas: int(status.Capacity.GetReplicaLimit())}
	if what := waiting.describe(status.Shards.GetTotal()); what != "" {
		warning.What, warning.ShardCount = what, uint32(len(waiting.shards))
		for _, w := range waiting.shards[:min(len(waiting.shards), maxShards)] {
			warning.Shards = append(warning.Shards, w.Shard)
		}
	}
	for _, m := range status.Removals {
		if missing := c.Shortfall(m.MemberId); missing > 0 && m.Replicas+m.Tenants > 0 {
			warning.MemberId = m.MemberId
			warning.What = fmt.Sprintf("the removal of %s cannot finish: about %s of data fits on no other member",
				m.Name, humanize.Bytes(uint64(missing)))
			if !m.Down {
				warning.Command = textutil.HostCluster.Command("member remove --cancel %x", m.MemberId)
			}
		}
	}
	if warning.What == "" {
		return limits
	}
	advice, addMember := capacityAdvice(status, replicas)
	if status.Capacity != nil {
		status.Capacity.AddMember = addMember
	}
	if replicas > clusterstate.DefaultReplicas && len(waiting.shards)+len(waiting.tenants) > 0 {
		advice += fmt.Sprintf("; or, to survive only one failure, lower the replica count from %d with `%s`",
			replicas, setReplicasCommand(clusterstate.DefaultReplicas))
	}
	warning.Advice = advice
	if warning.Command != "" {
		warning.Advice += "; to keep the member instead, run"
	}
	status.Warnings = append(status.Warnings, warning)
	limits.remedy = advice
	return limits
}

// describeFullness fills in the repair shortfall of status.Capacity. It returns why the cluster
// needs more capacity, or an empty string.
func describeFullness(status *kvdpb.StatusResponse, c *replication.Capacity, replicas int) string {
	stored, free := status.Capacity.StoredBytes, status.Capacity.FreeBytes
	used := float64(stored) / float64(max(stored+free, 1))
	providers := slices.DeleteFunc(slices.Clone(status.Members), addsNoCapacityYet)
	freePerMember := free / int64(max(len(providers), 1)) * int64(replicas)
	what := fmt.Sprintf("the cluster is %.0f%% full: it can hold about %s more", 100*used, humanize.Bytes(uint64(free)))
	lost, missing := worstFailure(status, c)
	status.Capacity.RepairShortfallBytes = missing
	switch {
	case missing > 0:
		return fmt.Sprintf("%s, but after the loss of %s, repair would lack about %s", what, lost, humanize.Bytes(uint64(missing)))
	case used >= adviseAt, used >= adviseEarliestAt && freePerMember < workingBytes:
		return what
	}
	return ""
}

// worstFailure considers the failures that the status says the cluster survives. It names the one
// after which repair would lack the most space, and returns that space.
func worstFailure(status *kvdpb.StatusResponse, c *replication.Capacity) (lost string, missing int64) {
	if n := int(status.FaultTolerance.GetFailures()); n > 0 {
		lost, missing = "a member", c.RepairShortfall(c.Largest(n))
		if n > 1 {
			lost = fmt.Sprint(n, " members")
		}
	}
	for _, z := range status.Zones.GetEach() {
		if bytes := c.RepairShortfall(z.MemberIds); !z.StopsCluster && z.StopsShards == 0 && bytes > missing {
			lost, missing = fmt.Sprintf("zone %q", z.Name), bytes
		}
	}
	return lost, missing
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
		gauge("kvd_capacity_repair_shortfall_bytes",
			"Data that repair could not place after the worst failure that the cluster survives; 0 except on the leader.",
			func() int64 { return h.capacity.Load().GetRepairShortfallBytes() }),
		gauge("kvd_paused_replicas", "Replicas on this member that take no writes because its disk is full.", h.c.PausedReplicas),
	}
}
