package operations

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/admission/pressure"
	"github.com/kvd-io/kvd/internal/net/poll"
	"github.com/kvd-io/kvd/placement/balance"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// observe collects the load reports of all members. A member that does not respond counts as down.
func (b *Balancer) observe(ctx context.Context) balance.Observation {
	v := b.o.placement.View()
	set := clusterstate.BalanceSettings(v.Settings)
	if v.Settings == nil || v.Settings.SplitBytes == nil {
		set.SplitBytes = grownSplitBytes(set.SplitBytes, v.Map.Live())
		set.MaxBytes = b.mu.sizes.shardLimit(v.WantedReplicas())
	}
	set.MergeEmpty = set.MergeEmpty && v.Standby() == nil // a standby rejects merges
	// Below level 9, a transaction whose shards have different owners is much slower.
	set.SplitOverloaded = set.SplitOverloaded && v.Level() >= version.Level9
	if b.o.cfg.MaxShards != nil {
		set.MaxShards = int(min(b.o.cfg.MaxShards(), math.MaxInt32))
	}
	o := balance.Observation{Sequencer: b.o.cfg.Member, Settings: set}
	now := b.ask(ctx, v.Members, &kvdpb.LoadRequest{SplitBytes: set.SplitBytes, MaxBytes: set.MaxBytes, Sample: b.mu.sample})
	loads, owners, rates := map[uint64]*kvdpb.ShardLoad{}, map[uint64]uint64{}, map[uint64]requestRates{}
	last := map[uint64]timedReport{}
	for _, m := range v.Members {
		before := b.mu.last[m.Id]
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
	b.mu.last, b.mu.sizes = last, b.mu.sizes.with(v.Members, now)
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
	keepComparable(o.Members, now)
	return o
}

// keepComparable drops the measurements that older releases do not report, if a member runs one.
// That member would otherwise look idle.
func keepComparable(members []balance.Member, reports map[uint64]timedReport) {
	for _, r := range reports {
		if r.report.Host.GetCpuWaitMicros() > 0 {
			continue
		}
		for i := range members {
			if members[i].CPUWait = 0; r.report.Host == nil {
				members[i].MachineCPU, members[i].Disk, members[i].Requests = 0, 0, 0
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
	old, host := hostLoad(before.report), hostLoad(now.report)
	if !follows(before, now) || host.CpuLimit <= 0 || host.CpuMicros == 0 {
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

// hostLoad returns the counters of a member's process, also from an older release's report.
func hostLoad(r *kvdpb.LoadReport) *kvdpb.HostLoad {
	if h := r.GetHost(); h != nil {
		return h
	}
	return &kvdpb.HostLoad{CpuMicros: r.GetCpuMicros(), CpuLimit: cmp.Or(r.GetCpuLimit(), float64(r.GetCpus()))}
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

// ask requests the members' reports concurrently.
func (b *Balancer) ask(ctx context.Context, members []*kvdpb.Member, req *kvdpb.LoadRequest) map[uint64]timedReport {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	loads := poll.Members[kvdpb.LoadsClient]{Self: b.o.cfg.Member, Alive: b.o.cfg.Alive, Client: kvdpb.NewLoadsClient, Timeout: reportTimeout,
		Conn: func(member uint64) (grpc.ClientConnInterface, error) { return b.o.conn(member) }}
	got := map[uint64]timedReport{}
	// After the timeout, use the responses that have arrived.
	silent, _ := poll.All(ctx, members, func(member uint64) (timedReport, error) {
		r, err := poll.Ask(ctx, loads, member, req, b.Report, kvdpb.LoadsClient.Report)
		return timedReport{time.Now(), r}, err
	}, func(m *kvdpb.Member, r timedReport) { got[m.Id] = r })
	for _, m := range silent {
		b.o.cfg.Logger.Debug("a member does not report its load", zap.String("member", fmt.Sprintf("%016x", m.MemberId)), zap.String("error", m.Why))
	}
	return got
}
