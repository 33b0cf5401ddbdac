package health

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/textutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/internal/transfer"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// maxCopies limits the copies in a member's report.
const maxCopies = 100

// incomingCopies describes the replica copies that this member is receiving.
func (h *Health) incomingCopies() []*kvdpb.ReplicaCopy {
	var tenant *kvdpb.Tenant
	if h.c.Tenant != nil {
		tenant = h.c.Tenant()
	}
	return h.describeCopies(h.c.Raft.Copies().Incoming(), h.c.Placement.View(), tenant, time.Now())
}

// describeCopies converts a host's copies for the cluster with the view v. A tenant sees only its
// own copies. The host cluster, for which tenant is nil, sees all of them.
func (h *Health) describeCopies(
	incoming []transfer.Progress, v *clusterstate.View, tenant *kvdpb.Tenant, now time.Time,
) (all []*kvdpb.ReplicaCopy) {
	for _, p := range incoming {
		number, shard := h.c.SplitGroup(p.Group)
		if tenant != nil && number != tenant.Number {
			continue
		}
		idle := now.Sub(p.Advanced)
		c := &kvdpb.ReplicaCopy{
			Shard: shard, DoneBytes: p.Done, TotalBytes: p.Total, BytesPerSecond: p.BytesPerSecond,
			LeftSeconds: int64(math.Ceil(p.Remaining().Seconds())), Attempts: uint32(p.Attempts),
			IdleSeconds: int64(idle.Seconds()), Stalled: idle >= timeutil.StalledAfter, Waiting: p.Waiting,
		}
		sender := p.Sender
		if tenant != nil {
			sender, _ = clusterstate.TenantMemberOn(tenant, p.Sender)
		} else if number != h.c.Number {
			c.Tenant = cmp.Or(v.Tenant(number).GetName(), fmt.Sprint(number))
		}
		if sender != 0 {
			c.Sender = safety.Name(v, sender)
		}
		all = append(all, c)
	}
	slices.SortStableFunc(all, func(a, b *kvdpb.ReplicaCopy) int { return copyRank(a) - copyRank(b) })
	return all[:min(len(all), maxCopies)]
}

// copyRank orders stalled copies before running ones, and running copies before waiting ones.
func copyRank(c *kvdpb.ReplicaCopy) int {
	switch {
	case c.Stalled:
		return 0
	case c.Waiting == "":
		return 1
	}
	return 2
}

// stalledCopies returns one problem for each member that has stalled copies. Unlike
// stalledOperations, it covers returning members, whose copies belong to no operation.
func stalledCopies(status *kvdpb.StatusResponse) (problems []*kvdpb.Problem) {
	for _, m := range status.Members {
		stalled := slices.DeleteFunc(slices.Clone(m.Report.GetCopies()), func(c *kvdpb.ReplicaCopy) bool { return !c.Stalled })
		if len(stalled) == 0 {
			continue
		}
		c, name := stalled[0], cmp.Or(m.Name, fmt.Sprintf("%x", m.MemberId))
		p := &kvdpb.Problem{
			Kind: kvdpb.Problem_OPERATION_STALLED, MemberId: m.MemberId,
			What: fmt.Sprintf("the copy of %s to %s has made no progress for %d minutes (attempt %d)",
				transfer.Subject(c), name, c.IdleSeconds/60, c.Attempts),
			Advice:  fmt.Sprintf("check the free disk space, the network and the log of %s; the copy is retried automatically. To follow it, run", name),
			Command: textutil.HostCluster.Command("status --watch"),
		}
		if c.Waiting != "" {
			p.What += ": " + c.Waiting
		}
		if len(stalled) > 1 {
			p.What += fmt.Sprintf("; %d copies to this member are stalled", len(stalled))
		}
		if status.Tenant != "" {
			p.Advice, p.Command = textutil.ContactHostAdministrator, ""
		}
		problems = append(problems, p)
	}
	return problems
}

// copyMetrics exports a host's replica copies, including those of its tenants. The metrics have no
// labels, so their number does not grow with the shards.
func copyMetrics(t *transfer.Tracker) []prometheus.Collector {
	gauge := func(name, help string, fold func(value float64, p transfer.Progress) float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, func() (value float64) {
			for _, p := range t.Incoming() {
				value = fold(value, p)
			}
			return value
		})
	}
	counter := func(name, help string, load func() int64) prometheus.Collector {
		return prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, func() float64 { return float64(load()) })
	}
	return []prometheus.Collector{
		gauge("kvd_replica_copies", "Unfinished replica copies to this member.",
			func(n float64, _ transfer.Progress) float64 { return n + 1 }),
		gauge("kvd_replica_copy_done_bytes", "Bytes that the unfinished copies have delivered.",
			func(n float64, p transfer.Progress) float64 { return n + float64(p.Done) }),
		gauge("kvd_replica_copy_size_bytes", "Estimated total size of the unfinished copies.",
			func(n float64, p transfer.Progress) float64 { return n + float64(max(p.Total, p.Done)) }),
		gauge("kvd_replica_copy_bytes_per_second", "Recent total rate of the unfinished copies.",
			func(n float64, p transfer.Progress) float64 { return n + float64(p.BytesPerSecond) }),
		gauge("kvd_replica_copy_left_seconds", "Longest estimated time left of a running copy; 0 if unknown.",
			func(n float64, p transfer.Progress) float64 { return max(n, p.Remaining().Seconds()) }),
		gauge("kvd_replica_copy_idle_seconds", "Longest time for which an unfinished copy has made no progress.",
			func(n float64, p transfer.Progress) float64 { return max(n, time.Since(p.Advanced).Seconds()) }),
		counter("kvd_replica_copy_retries_total", "Repeated attempts of copies to this member.", t.Retries.Load),
		counter("kvd_replica_copy_received_bytes_total", "Bytes of copies received from the network, after compression.", t.Received.Load),
		counter("kvd_replica_copy_sent_bytes_total", "Bytes of copies sent to the network, after compression.", t.Sent.Load),
	}
}
