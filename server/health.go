package server

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/kvd-io/kvd/api"
	"github.com/kvd-io/kvd/feature/diagnostics/usage"
	"github.com/kvd-io/kvd/feature/health"
	"github.com/kvd-io/kvd/feature/health/fitness"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/feature/tenant"
	"github.com/kvd-io/kvd/feature/tenant/groups"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/server/cluster"
	"github.com/kvd-io/kvd/server/storage"
)

// healthSources are the other components that the status reports on.
type healthSources struct {
	Storage *storage.Storage
	Usage   *usage.Recorder
	Backup  func() *kvdpb.ArchiverReport
	Standby func() *kvdpb.StandbyReport
	// Unchecked lists the owned shards whose corruption checks do not finish.
	Unchecked func() []uint64
	// Tenants is set only for the host cluster. HostAlarms is set only for a tenant, and returns
	// the host cluster's alarms that also apply to the tenant.
	Tenants    *tenant.Tenants
	HostAlarms func() []*kvdpb.Alarm
}

// clusterHealth is the health feature of one cluster on this member.
type clusterHealth struct {
	*health.Health
	c        *cluster.Cluster
	sources  healthSources
	syncs    recentSyncs
	failures replication.Failures
}

// openHealth creates the health checks. It must be called before the cluster starts.
func openHealth(c *cluster.Cluster, s healthSources) *clusterHealth {
	h := &clusterHealth{c: c, sources: s}
	h.Health = health.NewHealth(health.Cluster{
		Member: c.Identity.Member, Number: c.Groups.Cluster, Config: c.Config, Log: c.Log,
		Placement: c.Placement, Router: c.Router, Hub: c.Hub, Manager: c.Manager, Raft: c.Host.Raft, Alive: c.Alive,
		GroupID: c.Groups.ID, SplitGroup: groups.Split, WaitsForSpace: c.Host.Disks.Waiting, PausedReplicas: c.Host.Disks.Health.PausedReplicas,
		Tenants: s.Tenants, Tenant: c.Tenant, HostAlarms: s.HostAlarms,
		Events: c.Events, Fresh: c.Identity.Fresh, LastWrite: c.Host.Disks.LastWrite.At(),
	}, safety.Config{
		Voters: func() (map[uint64]uint64, error) { return c.Groups.KnownVoters(placement.Shard) },
		Conn:   c.QueryConn, Fitness: h.requestFitness, Paused: c.Paused, PeerPaused: c.Fitness.Paused,
		TryDisk: h.tryDisk, Hung: h.hung, SlowSyncs: h.slowSyncs,
	}, health.Config{
		Reports: c.Reports, Peers: c.Mesh.Peers, Decisions: c.Placement.Decisions, Bottlenecks: c.Placement.Bottlenecks,
		Space: s.Storage.Guard, Dirs: c.Host.Disks.Dirs, Size: s.Storage.LiveBytes, HistoryShare: s.Storage.HistoryShare,
		Surplus: s.Storage.SurplusBytes, Busiest: s.Usage.Busiest, Work: h.work, Archiver: s.Backup, Unchecked: s.Unchecked,
		Excluded: c.Membership.Excluded, Hung: h.hung, NewerMembers: c.NewerMembers, AwaitsRecovery: c.Host.Restored, Standby: s.Standby,
	})
	c.Reports.Condition = h.Condition.Report
	h.Safety.Register(c.Calls)
	c.CheckRemovalWith(h.Safety.Removal)
	c.CheckPromotionWith(h.Safety.InSync)
	c.MeasureSpaceWith(h.measureSpace)
	c.CheckDisksWith(h.Safety.CheckDisks)
	return h
}

// work returns the member's counters. A tenant does not see those of its host's disk.
func (h *clusterHealth) work() *kvdpb.Work {
	w := h.sources.Usage.Work()
	if h.c.Tenant == nil {
		syncs := h.c.Host.Raft.LogLatency()
		w.Syncs, w.SyncMicros = syncs.Count, syncs.Sum.Microseconds()
	}
	return w
}

// Progress returns the store statistics for etcd's Status and metrics. While this member lacks
// data, they do not include the progress of other members.
func (h *clusterHealth) Progress() api.Storage {
	st := h.sources.Storage.Report()
	if lag, ok := errors.AsType[*replication.Lag](h.Safety.CaughtUp()); ok {
		st.Revision, st.Lag = max(lag.Revision, 1), "kvd: the member is catching up: "+lag.Reason
		if lag.Revision == 0 {
			st.Applied = 1
		}
	}
	return st
}

// requestFitness returns the reports of all members that respond.
func (h *clusterHealth) requestFitness(ctx context.Context) map[uint64]*kvdpb.FitnessResponse {
	v, timeout := h.c.Placement.View(), timeutil.ScaleTimeout(fitness.RequestTimeout, h.c.Config.ElectionTimeout)
	received, _ := h.c.Reports.All(ctx, slices.Concat(v.Members, v.Departing), &kvdpb.SectionsRequest{Fitness: true}, timeout)
	reports := map[uint64]*kvdpb.FitnessResponse{}
	for member, r := range received {
		reports[member] = r.Fitness
	}
	return reports
}

// hungAfter is how long a write must be blocked before the disk counts as hung.
const hungAfter = 3 * time.Second

// hung implements safety.Config.Hung. A full disk also blocks writes, but is a different problem.
func (h *clusterHealth) hung() time.Duration {
	long := h.c.Host.Raft.DiskStall()
	if long < timeutil.ScaleTimeout(hungAfter, h.c.Config.ElectionTimeout) || h.c.Host.Disks.Waiting() {
		return 0
	}
	return long
}

// tryDisk implements safety.Config.TryDisk. It leaves a full disk alone, which is reported anyway.
func (h *clusterHealth) tryDisk() {
	if disks := h.c.Host.Disks; !disks.Waiting() && disks.Health.Shortage().PausedDir == "" {
		h.c.Host.Raft.ProbeLog()
	}
}

// slowSyncs implements safety.Config.SlowSyncs. An election needs a sync of the candidate and then
// one of a voter, so a slow disk endangers it from half an election timeout on. The host cluster's
// result also covers the tenants.
func (h *clusterHealth) slowSyncs() bool {
	if h.c.Tenant != nil {
		return false
	}
	exceeded := h.syncs.mostlyExceed(h.c.Host.Raft.LogLatency(), h.c.Config.ElectionTimeout/2)
	slow, _ := h.c.Host.Disks.Health.State()
	return slow && exceeded
}

// recentSyncs judges the writes to the Raft log between two calls.
type recentSyncs struct {
	mu             sync.Mutex
	writes, longer uint64
	exceeded       bool
}

// mostlyExceed reports whether at least half of the writes since the last call took longer than
// limit. Without new writes, it returns the previous result.
func (r *recentSyncs) mostlyExceed(s timeutil.HistogramSnapshot, limit time.Duration) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(s.Bounds) > 0 && s.Count > r.writes {
		bucket, _ := slices.BinarySearch(s.Bounds, limit)
		longer := s.Count - s.Cumulative[min(bucket, len(s.Bounds)-1)]
		r.exceeded = longer > r.longer && 2*(longer-r.longer) >= s.Count-r.writes
		r.writes, r.longer = s.Count, longer
	}
	return r.exceeded
}

// spaceTimeout limits the wait for one member's report on its disk.
const spaceTimeout = 2 * time.Second

// measureSpace implements placement.Config.Space for the host cluster.
func (h *clusterHealth) measureSpace(ctx context.Context) *replication.Space {
	v := h.c.Placement.View()
	s := replication.NewSpace()
	timeout := timeutil.ScaleTimeout(spaceTimeout, h.c.Config.ElectionTimeout)
	var tenants sync.WaitGroup
	defer tenants.Wait()
	if s.Records = v.Tenants(); len(s.Records) > 0 && v.TenantsNeedSpace() {
		tenants.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			s.Tenants = h.sources.Tenants.Sizes(ctx)
		})
	}
	complete := h.MeasureShards(ctx, s)
	reports, silent := h.c.Reports.All(ctx, v.Members, &kvdpb.SectionsRequest{Condition: &kvdpb.ReportRequest{WithSurplus: true}}, timeout)
	for _, m := range v.Members {
		if r, ok := reports[m.Id]; ok {
			s.AddReport(m.Id, r.Condition)
		}
	}
	for _, m := range silent {
		if h.c.Alive(m.MemberId) {
			s.Unresponsive[m.MemberId] = 0
		}
	}
	for key, held := range s.Held {
		if disk, ok := s.Disks[key.Member]; ok && complete {
			disk.Shards += held
			s.Disks[key.Member] = disk
		}
	}
	h.failures.Observe(s, time.Now())
	return s
}
