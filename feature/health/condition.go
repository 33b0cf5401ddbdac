package health

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/kvd-io/kvd/datadir/space"
	"github.com/kvd-io/kvd/feature/health/safety"
	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/syncutil"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/multiraft/peer"
	"github.com/kvd-io/kvd/multiraft/peer/poll"
	"github.com/kvd-io/kvd/placement"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/router"
	"github.com/kvd-io/kvd/version"
)

// Placement provides this member's view of the cluster. *placement.Node implements it.
type Placement interface {
	View() *clusterstate.View
	// SequencerMember returns the leader's ID, or 0 if this member knows of no leader.
	SequencerMember() uint64
	Absences() map[uint64]time.Time
	Levels(ctx context.Context) placement.Levels
}

// Space reports disk space and the quota. *space.Guard implements it.
type Space interface {
	Disks() ([]space.Reserved, error)
	Quota() int64
}

// Config configures a Condition. All fields are required.
type Config struct {
	// Member is this member's id.
	Member    uint64
	Placement Placement
	Space     Space
	// Election is Raft's election timeout. The timeout of a report is scaled with it.
	Election time.Duration
	// Dirs lists one directory for each disk that Space reports, in the same order.
	Dirs []string
	// Shards returns all shards, each with the status that its owner reports. It does not compute
	// shard sizes.
	Shards func(ctx context.Context) (infos []router.ShardInfo, version uint64, err error)
	// Safety computes which members are safe to stop, from the result of Shards.
	Safety func(ctx context.Context, infos []router.ShardInfo, d safety.Depth) *safety.Picture
	// Ready returns an error until this member's replicas have caught up.
	Ready func() error
	// Alive reports whether a member is connected to this member.
	Alive func(member uint64) bool
	// Excluded reports whether this member has no leader because it was removed.
	Excluded func() bool
	// AwaitsRecovery means that this member has started with the file recovery.signal.
	AwaitsRecovery bool
	// Reports requests the reports of all members.
	Reports *poll.Reports
	// Size returns the size of the rows in this member's replicas, in bytes.
	Size func() int64
	// Surplus estimates the disk space that the replicas will free automatically.
	Surplus func() int64
	// HistoryShare estimates the fraction of Size that old key versions take up.
	HistoryShare func(ctx context.Context) (float64, error)
	// Certificates returns the validity of the certificates that this member uses.
	Certificates func() []*kvdpb.CertificateLife
	// Corrupt returns the number of this member's replicas that have lost data.
	Corrupt func() int
	// Decisions returns the decisions that the shard scheduler made while this member ran the
	// sequencer.
	Decisions func() []*kvdpb.SchedulerDecision
	// Bottlenecks describes the overload that the scheduler cannot relieve.
	Bottlenecks func() []string
	// Busiest names the prefixes and clients with the most requests to this member.
	Busiest func(n int) ([]*kvdpb.PrefixTraffic, []*kvdpb.ClientTraffic)
	// Work returns totals for the client requests that this member has served.
	Work func() *kvdpb.Work
	// Peers returns the state of the connections to the other members.
	Peers func() []peer.Status
	// NewerMembers, if set, returns a peer's member list that is newer than the cluster state.
	NewerMembers func() *kvdpb.MembershipResponse
	// Archiver returns this member's status report for the continuous backup, or nil if backup is
	// disabled.
	Archiver func() *kvdpb.ArchiverReport
	// Standby, if set, returns the leader's report on following a standby's source, or nil.
	Standby func() *kvdpb.StandbyReport
	// Tenant returns the name of the tenant; empty for the host cluster.
	Tenant func() string
	// Copying lists the shards whose data this member is copying and has recently made progress on.
	Copying func() []uint64
	// Unchecked lists the owned shards whose corruption checks do not finish.
	Unchecked func() []uint64
	// Hung returns how long the disk has been hanging, or 0 if it works.
	Hung func() time.Duration
	// Copies describes the unfinished replica copies to this member.
	Copies func() []*kvdpb.ReplicaCopy
	// SharedSettings holds the settings that should be equal on all members. It is nil in a tenant.
	SharedSettings map[string]string
	// DataDir is the member's data directory. It is empty in a tenant.
	DataDir string
	Logger  *zap.Logger
}

// Condition reports the cluster's health as one member sees it.
type Condition struct {
	cfg   Config
	began time.Time
	// firstEpoch is the leader's epoch in which this process began to serve clients, or 0.
	firstEpoch atomic.Uint64
	// requested is signaled when a client has requested the status from any member.
	requested chan struct{}
	// reporting holds a token for each report in progress.
	reporting chan struct{}

	size struct {
		sync.Mutex
		bytes int64
		at    time.Time
	}
}

// sizeCacheTTL is how long the store size is cached. With a thousand shards, computing the size
// takes milliseconds, and the console polls it constantly.
const sizeCacheTTL = 2 * time.Second

func (c *Condition) storeBytes() int64 {
	c.size.Lock()
	defer c.size.Unlock()
	if now := time.Now(); c.size.at.IsZero() || now.Sub(c.size.at) > sizeCacheTTL {
		c.size.bytes, c.size.at = c.cfg.Size(), now
	}
	return c.size.bytes
}

// New returns a Condition. The caller makes its Report the section Condition of cfg.Reports.
func New(cfg Config) *Condition {
	return &Condition{cfg: cfg, began: time.Now(), requested: make(chan struct{}, 1), reporting: make(chan struct{}, maxReports)}
}

// maxBusiest limits the prefixes, clients and shards that a report lists.
const maxBusiest = 1000

// maxReports limits the reports in progress, each of which can block a thread on a hung disk.
const maxReports = 16

var errReportLate = status.Error(codes.DeadlineExceeded, "kvd: the member could not read the state of its disk in time")

// Report returns this member's part of the status. It returns in time even if the disk hangs.
func (c *Condition) Report(ctx context.Context, req *kvdpb.ReportRequest) (*kvdpb.MemberReport, error) {
	if req.ForOperator {
		syncutil.Wake(c.requested)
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
		Certificates: c.cfg.Certificates(), DamagedReplicas: uint32(c.cfg.Corrupt()), Decisions: c.cfg.Decisions(),
		SharedSettings: c.cfg.SharedSettings, KeptEtcdDir: keptEtcdDir(c.cfg.DataDir),
		DiskHung: c.cfg.Hung() > 0, Bottlenecks: c.cfg.Bottlenecks(), Archiver: c.cfg.Archiver(),
		CopyingShards: c.cfg.Copying(), Copies: c.cfg.Copies(), UncheckedShards: c.cfg.Unchecked(),
	}
	if c.cfg.Standby != nil {
		r.Standby = c.cfg.Standby()
	}
	if req.WithSurplus {
		r.SurplusBytes = c.cfg.Surplus()
	}
	disks, err := c.cfg.Space.Disks()
	if err != nil {
		c.cfg.Logger.Warn("failed to check free disk space", zap.Error(err))
	}
	for i, disk := range disks {
		r.Disks = append(r.Disks, &kvdpb.DiskRoom{
			Path: c.cfg.Dirs[i], Total: disk.Total, Free: disk.Free, Reserve: disk.Reserve, FileSystem: fileSystemID(c.cfg.Dirs[i]),
		})
	}
	for id, since := range c.cfg.Placement.Absences() {
		r.Absences = append(r.Absences, &kvdpb.Absence{MemberId: id, Seconds: int64(time.Since(since).Seconds())})
	}
	r.Work = c.cfg.Work()
	r.Work.AtMicros = time.Since(c.began).Microseconds()
	r.Work.CpuMicros, r.Work.Cpus, r.Work.MemoryBytes = pressure.CPUTime().Microseconds(), uint32(pressure.WholeCPUs()), pressure.ResidentMemory()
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

// reportQuota adds the current store size and the size of the history to this member's report if
// the member has a quota alarm. quotaAdvice needs both.
func (c *Condition) reportQuota(ctx context.Context, r *kvdpb.MemberReport) {
	exceeded := func(a *kvdpb.Alarm) bool { return a.Member == c.cfg.Member && a.Cause == kvdpb.Alarm_QUOTA }
	if !slices.ContainsFunc(c.cfg.Placement.View().Alarms, exceeded) {
		return
	}
	r.StoreBytes = c.cfg.Size() // bypass the cache: the operator is freeing space right now
	ctx, cancel := context.WithTimeout(ctx, reportTimeout/2)
	defer cancel()
	if share, err := c.cfg.HistoryShare(ctx); err == nil {
		bytes := int64(share * float64(r.StoreBytes))
		r.HistoryBytes = &bytes
	}
}
