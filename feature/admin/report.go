package admin

import (
	"context"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// Report implements kvdpb.LoadsServer.
func (b *Balancer) Report(ctx context.Context, req *kvdpb.LoadRequest) (*kvdpb.LoadReport, error) {
	report := &kvdpb.LoadReport{Incarnation: b.o.cfg.Incarnation, Impaired: b.o.cfg.Impaired()}
	b.o.cfg.Manager.Each(func(r *shard.Replica) bool {
		if !r.Serving() {
			r.SampleRequests(false)
			return true
		}
		l, err := r.LoadWithin(ctx, req.SplitBytes, req.MaxBytes)
		if err != nil {
			b.o.cfg.Logger.Debug("cannot tell the load of a shard", zap.Uint64("shard", r.Shard()), zap.Error(err))
			return ctx.Err() == nil
		}
		boundaries, obstacle := r.SampleRequests(req.Sample)
		report.Shards = append(report.Shards, &kvdpb.ShardLoad{
			Shard: r.Shard(), Bytes: l.Bytes, Reads: l.Reads, Writes: l.Writes, CrossShard: l.CrossShard, Middle: l.Middle, Balanced: l.Balanced,
			TotalBytes: l.TotalBytes, Empty: l.Empty, WrittenBytes: l.WrittenBytes, Boundaries: boundaries, Obstacle: obstacle,
			WaitMicros: l.Wait.Microseconds()})
		return true
	})
	b.o.reportSize(report)
	b.reportHost(report)
	return report, nil
}

// CountClients sets the source of the counts of this member's KV requests: all of them, and those
// that asked for the owner.
func (b *Balancer) CountClients(count func() (all, routeQueries int64)) { b.clients.Store(&count) }

// reportHost adds the load of the process and its machine to a report that has its shards.
func (b *Balancer) reportHost(report *kvdpb.LoadReport) {
	cfg, machine := &b.o.cfg, pressure.ReadMachine()
	h := &kvdpb.HostLoad{CpuMicros: pressure.CPUTime().Microseconds(), CpuLimit: pressure.CPUs(), CpuWaitMicros: pressure.CPUWait().Microseconds(),
		MachineCpus: uint32(machine.CPUs), MachineBusyTicks: machine.Busy, MachineTicks: machine.All}
	report.Host = h
	if count := b.clients.Load(); count != nil {
		report.ClientRequests, report.RouteQueries = (*count)()
	}
	h.DiskDelayMicros = cfg.DiskDelay().Microseconds()
	h.OtherTenants, h.Yields = cfg.Share(b.own.update(report))
}

// ownRate measures the requests that a member has received or served between its reports.
type ownRate struct {
	sync.Mutex
	last timedReport
	rate float64
}

func (o *ownRate) update(report *kvdpb.LoadReport) float64 {
	o.Lock()
	defer o.Unlock()
	now := timedReport{time.Now(), report}
	if follows(o.last, now) {
		o.rate = clientRate(o.last, now)
		for _, r := range ratesOf(o.last, now) {
			o.rate += r.reads + r.writes
		}
	} else if o.last.report != nil {
		return o.rate
	}
	o.last = now
	return o.rate
}
