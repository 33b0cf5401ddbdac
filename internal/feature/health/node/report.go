package node

import (
	"context"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/internal/admission/pressure"
	"github.com/kvd-io/kvd/internal/base/notify"
	"github.com/kvd-io/kvd/internal/base/process"
	"github.com/kvd-io/kvd/internal/base/timeutil"
	"github.com/kvd-io/kvd/internal/disk/fsid"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/version"
)

// maxBusiest limits the prefixes, clients and shards that a report lists.
const maxBusiest = 1000

// maxReports limits the reports in progress, each of which can block a thread on a hung disk.
const maxReports = 16

var errReportLate = status.Error(codes.DeadlineExceeded, "kvd: the member could not read the state of its disk in time")

// Report returns this member's part of the status. It returns in time even if the disk hangs.
func (c *Condition) Report(ctx context.Context, req *kvdpb.ReportRequest) (*kvdpb.MemberReport, error) {
	if req.ForOperator {
		notify.Wake(c.asked)
	}
	ctx, cancel := context.WithTimeout(ctx, timeutil.ScaleTimeout(2*reportTimeout, c.cfg.Election))
	defer cancel()
	select {
	case c.reporting <- struct{}{}:
	case <-ctx.Done():
		return nil, errReportLate
	}
	done := make(chan *kvdpb.MemberReport, 1)
	go func() {
		defer func() { <-c.reporting }()
		done <- c.report(ctx, req)
	}()
	select {
	case r := <-done:
		return r, nil
	case <-ctx.Done():
		return nil, errReportLate
	}
}

func (c *Condition) report(ctx context.Context, req *kvdpb.ReportRequest) *kvdpb.MemberReport {
	r := &kvdpb.MemberReport{
		FirstEpoch: new(c.firstEpoch.Load()),
		Version:    version.Version, UptimeSeconds: int64(time.Since(c.began).Seconds()),
		StoreBytes: c.storeBytes(), QuotaBytes: c.cfg.Space.Quota(),
		Certificates: c.cfg.Certificates(), DamagedReplicas: uint32(c.cfg.Damaged()), Decisions: c.cfg.Decisions(),
		SharedSettings: c.cfg.SharedSettings, KeptEtcdDir: keptEtcdDir(c.cfg.DataDir),
		DiskHung: c.cfg.Hung() > 0, Bottlenecks: c.cfg.Bottlenecks(), Archiver: c.cfg.Archiver(),
		CopyingShards: c.cfg.Copying(), Copies: c.cfg.Copies(), UncheckedShards: c.cfg.Unchecked(),
	}
	if req.WithSurplus {
		r.SurplusBytes = c.cfg.Surplus()
	}
	rooms, err := c.cfg.Space.Rooms()
	if err != nil {
		c.cfg.Logger.Warn("failed to check free disk space", zap.Error(err))
	}
	for i, room := range rooms {
		r.Disks = append(r.Disks, &kvdpb.DiskRoom{
			Path: c.cfg.Dirs[i], Total: room.Total, Free: room.Free, Reserve: room.Reserve, FileSystem: fsid.Of(c.cfg.Dirs[i]),
		})
	}
	for id, since := range c.cfg.Placement.Absences() {
		r.Absences = append(r.Absences, &kvdpb.Absence{MemberId: id, Seconds: int64(time.Since(since).Seconds())})
	}
	r.Work = c.cfg.Work()
	r.Work.AtMicros = time.Since(c.began).Microseconds()
	r.Work.CpuMicros, r.Work.Cpus, r.Work.MemoryBytes = process.CPUTime().Microseconds(), uint32(pressure.WholeCPUs()), process.Memory()
	for _, p := range c.cfg.Peers() {
		if p.RTT > 0 && p.Connected {
			r.RoundTrips = append(r.RoundTrips, &kvdpb.RoundTrip{MemberId: p.Member, Micros: p.RTT.Microseconds()})
		}
	}
	if err := c.cfg.Ready(); err != nil {
		r.NotReady = err.Error()
	}
	if n := min(int(req.Busiest), maxBusiest); n > 0 {
		r.Prefixes, r.Clients = c.cfg.Busiest(n)
	}
	c.reportQuota(ctx, r)
	r.ClockUnixMillis = time.Now().UnixMilli()
	return r
}
