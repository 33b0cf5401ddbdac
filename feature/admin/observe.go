package admin

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/placement/scheduler"
	"github.com/kvd-io/kvd/placement/scheduler/balance"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
	"github.com/kvd-io/kvd/shard/manager"
)

const (
	// reportTimeout limits the request for one member's load report.
	reportTimeout = 2 * time.Second
	// splitTimeout limits the wait for a split. One that takes longer continues in the background.
	splitTimeout = 30 * time.Second
)

// Balancer collects the members' load reports for the scheduler, and executes its splits. It is
// active only on the sequencer's member.
type Balancer struct {
	kvdpb.UnimplementedLoadsServer
	o *Operations
	// clients and own serve this member's load reports.
	clients atomic.Pointer[func() (all, routeQueries int64)]
	own     ownRate
	// reads serves Needed.
	reads readMeter

	// The remaining fields belong to MeasureLoad. last holds each member's previous report in the
	// sequencer's epoch, from which rates are computed.
	epoch uint64
	last  map[uint64]timedReport
	sizes memberSizes
}

type timedReport struct {
	at     time.Time
	report *kvdpb.LoadReport
}

// Run gives the load to the scheduler, until ctx is canceled.
func (b *Balancer) Run(ctx context.Context) { b.o.placement.ScheduleLoad(ctx, b) }

// MeasureLoad implements placement.LoadSource. A member that does not respond counts as down.
func (b *Balancer) MeasureLoad(ctx context.Context, boundaries bool) *scheduler.Load {
	v := b.o.placement.View()
	if v.Ownership.Epoch != b.epoch {
		b.epoch, b.last = v.Ownership.Epoch, nil
	}
	set := clusterstate.BalanceSettings(v.Settings)
	if v.Settings == nil || v.Settings.SplitBytes == nil {
		set.SplitBytes = grownSplitBytes(set.SplitBytes, v.Map.Live())
		set.MaxBytes = b.sizes.shardLimit(v.WantedReplicas())
	}
	set.MergeEmpty = set.MergeEmpty && v.Standby() == nil // a standby rejects merges
	set.MaxShards = int(min(b.o.cfg.MaxShards(), math.MaxInt32))
	o := balance.Observation{Sequencer: b.o.cfg.Member, Settings: set}
	now := b.requestReports(ctx, v.Members, &kvdpb.LoadRequest{SplitBytes: set.SplitBytes, MaxBytes: set.MaxBytes, Sample: boundaries})
	loads, owners, rates := map[uint64]*kvdpb.ShardLoad{}, map[uint64]uint64{}, map[uint64]requestRates{}
	last := map[uint64]timedReport{}
	for _, m := range v.Members {
		before := b.last[m.Id]
		r, reported := now[m.Id]
		member := balance.Member{CPU: -1}
		if reported {
			member = utilization(before, r)
			member.Impaired = r.report.Impaired
			maps.Copy(rates, ratesOf(before, r))
			for _, s := range r.report.Shards {
				loads[s.Shard], owners[s.Shard] = s, m.Id
			}
			last[m.Id] = r
		}
		member.ID, member.Alive, member.Connected = m.Id, reported && !m.Learner, b.o.cfg.Alive(m.Id)
		if !reported && member.Connected {
			last[m.Id] = before // one late report must not cost two measurements
		}
		o.Members = append(o.Members, member)
	}
	b.last, b.sizes = last, b.sizes.with(v.Members, now)
	for _, d := range v.Map.Live() {
		rate, measured := rates[d.Shard]
		s := balance.Shard{ID: d.Shard, Owner: owners[d.Shard], Busy: clusterstate.Doing(v.Map, d) != "", Crowding: v.Crowding(d),
			Preferred: d.PreferredOwner, Automatic: d.PreferredAutomatically, SplitAutomatically: d.SplitAutomatically,
			Reads: rate.reads, Writes: rate.writes, CrossShard: rate.crossShard, WriteBytes: rate.bytes, Wait: rate.wait, Unmeasured: !measured}
		for _, r := range d.Replicas {
			if r.LastingVoter() {
				s.Voters = append(s.Voters, r.Member)
			}
		}
		if l := loads[d.Shard]; l != nil {
			s.Bytes, s.Middle, s.Balanced = l.Bytes, orNil(l.Middle), orNil(l.Balanced)
			s.TotalBytes, s.Empty, s.Obstacle = l.TotalBytes, l.Empty, l.Obstacle
			for _, at := range l.Boundaries {
				s.Boundaries = append(s.Boundaries, balance.Boundary{Key: at.Key, Share: at.Share})
			}
		}
		o.Shards = append(o.Shards, s)
	}
	dropPartialCPUWaits(o.Members, now)
	return &scheduler.Load{Observation: o, View: v, MergeLimit: manager.MergeLimit}
}

// dropPartialCPUWaits drops the waiting times for a CPU unless all members can measure them. A
// member that cannot would otherwise look idle.
func dropPartialCPUWaits(members []balance.Member, reports map[uint64]timedReport) {
	for _, r := range reports {
		if r.report.Host.GetCpuWaitMicros() == 0 {
			for i := range members {
				members[i].CPUWait = 0
			}
		}
	}
}

func orNil(key []byte) []byte {
	if len(key) == 0 {
		return nil
	}
	return key
}

// utilization returns a member's load between two reports. Its CPU is negative if that is unknown.
func utilization(before, now timedReport) balance.Member {
	old, host := before.report.GetHost(), now.report.GetHost()
	if !follows(before, now) || old == nil || host.GetCpuLimit() <= 0 || host.CpuMicros == 0 {
		return balance.Member{CPU: -1}
	}
	past := now.at.Sub(before.at)
	return balance.Member{
		CPU:  pressure.CPUShare(time.Duration(host.CpuMicros-old.CpuMicros)*time.Microsecond, past, host.CpuLimit),
		CPUs: host.CpuLimit, MachineCPUs: float64(host.MachineCpus),
		MachineCPU: float64(host.MachineBusyTicks-old.MachineBusyTicks) / float64(max(host.MachineTicks-old.MachineTicks, 1)),
		CPUWait:    float64(host.CpuWaitMicros-old.CpuWaitMicros) / float64(past.Microseconds()),
		Disk:       float64(host.DiskDelayMicros-old.DiskDelayMicros) / float64(past.Microseconds()),
		Requests:   clientRate(before, now), DirectClients: now.report.RouteQueries > before.report.RouteQueries,
		OtherTenants: host.OtherTenants, Yields: host.Yields,
	}
}

// clientRate returns the requests per second that clients sent to a member between two reports.
func clientRate(before, now timedReport) float64 {
	return float64(now.report.ClientRequests-before.report.ClientRequests) / now.at.Sub(before.at).Seconds()
}

// requestRates are requests, or written bytes or seconds of waiting, per second.
type requestRates struct{ reads, writes, crossShard, bytes, wait float64 }

// ratesOf returns the request rates of the shards that a member owned at both reports.
func ratesOf(before, now timedReport) map[uint64]requestRates {
	if !follows(before, now) {
		return nil
	}
	earlier, rates := map[uint64]*kvdpb.ShardLoad{}, map[uint64]requestRates{}
	for _, s := range before.report.Shards {
		earlier[s.Shard] = s
	}
	past := now.at.Sub(before.at).Seconds()
	for _, s := range now.report.Shards {
		if old := earlier[s.Shard]; old != nil && s.Writes >= old.Writes && s.Reads >= old.Reads {
			rates[s.Shard] = requestRates{reads: float64(s.Reads-old.Reads) / past, writes: float64(s.Writes-old.Writes) / past,
				crossShard: float64(s.CrossShard-old.CrossShard) / past, bytes: float64(s.WrittenBytes-old.WrittenBytes) / past,
				wait: min(float64(s.WaitMicros-old.WaitMicros)/1e6/past, 1)}
		}
	}
	return rates
}

// follows reports whether rates can be computed from two load reports: they must come from the same
// process and be at least a second apart.
func follows(before, now timedReport) bool {
	return before.report != nil && before.report.Incarnation == now.report.Incarnation && now.at.Sub(before.at) >= time.Second
}

// requestReports requests the members' reports concurrently.
func (b *Balancer) requestReports(ctx context.Context, members []*kvdpb.Member, req *kvdpb.LoadRequest) map[uint64]timedReport {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	reports, silent := b.o.cfg.Reports.All(ctx, members, &kvdpb.SectionsRequest{Load: req}, reportTimeout)
	got := map[uint64]timedReport{}
	for member, r := range reports {
		got[member] = timedReport{r.At, r.Load}
	}
	for _, m := range silent {
		b.o.cfg.Logger.Debug("a member does not report its load", zap.String("member", fmt.Sprintf("%016x", m.MemberId)), zap.String("error", m.Why))
	}
	return got
}

// busyReads is the number of reads per second below which package balance blames no overload on
// them, even with half a CPU.
const busyReads = 100

// Needed reports whether the balancer must run although nothing is written: reads may overload this
// member, or an owner has yet to return to it. A tenant otherwise stops its background loops.
func (b *Balancer) Needed() bool {
	if !b.o.placement.Serving() {
		return false
	}
	var reads int64
	b.o.cfg.Manager.Each(func(r *shard.Replica) bool {
		reads += r.Reads()
		return true
	})
	v := b.o.placement.View()
	set := clusterstate.BalanceSettings(v.Settings)
	return b.reads.busy(time.Now(), reads) ||
		set.OwnersFollow && set.BalanceOwners && slices.ContainsFunc(v.Map.Live(), (*kvdpb.Descriptor).GetPreferredAutomatically)
}

// readMeter holds the last value of a cumulative count of reads.
type readMeter struct {
	sync.Mutex
	at    time.Time
	count int64
}

// busy reports whether there were many reads since the last call.
func (m *readMeter) busy(now time.Time, count int64) bool {
	m.Lock()
	defer m.Unlock()
	busy := float64(count-m.count) >= busyReads*max(now.Sub(m.at).Seconds(), 1)
	m.at, m.count = now, count
	return busy
}
