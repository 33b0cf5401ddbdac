package space

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

const (
	// interval is how often the store size and the free disk space are checked.
	interval = time.Second
	// clearGrace is the grace period after a quota alarm was cleared. During it, this member raises
	// no new quota alarm, because its replicas may still be collecting garbage. The period is
	// extended while the store keeps shrinking.
	clearGrace = 5 * time.Second
	// raiseTimeout limits one attempt to raise or clear an alarm.
	raiseTimeout = 5 * time.Second
	// The default reserve is the smaller of maxReserve and 1/reserveShare of the disk.
	maxReserve   = 1 << 30
	reserveShare = 20
)

// Alarms are the alarms of the cluster as this member sees them.
type Alarms interface {
	// ActiveAlarms returns the active alarms. It is cheap and does not block.
	ActiveAlarms() []*kvdpb.Alarm
	RaiseAlarm(ctx context.Context, a *kvdpb.Alarm) error
	ClearAlarm(ctx context.Context, a *kvdpb.Alarm, anyCause bool) error
}

// Disk is the size and free space of a disk, in bytes.
type Disk struct{ Total, Free int64 }

// Config configures a Guard.
type Config struct {
	// Member is this member's id.
	Member uint64
	// Quota limits the size of the data in this member's replicas, in bytes. 0 or less means no
	// limit.
	Quota int64
	// Reserve is the free space in bytes that each disk must keep. 0 means the smaller of 1 GiB and
	// 5% of the disk. A negative value disables it.
	Reserve int64
	// Disks returns the disks that the member writes to. It is nil for a tenant, because the host
	// cluster's Guard checks the disks.
	Disks func() ([]Disk, error)
	// Needed reports whether a full disk must stop writes, because the other members cannot store
	// them without this member. It must be cheap. It is nil if Disks is.
	Needed func() bool
	// Size returns the size of the data in this member's replicas, in bytes.
	Size func() int64
	// Reclaim frees as much space as possible, to lower the result of Size. It is called while an
	// alarm is active, and when an alarm is disarmed.
	Reclaim func()
	// FreeGarbage frees the space of rows that are already deleted. It is called before an alarm is
	// raised for the quota.
	FreeGarbage func()
	// Removed reports whether a member has left the cluster.
	Removed func(member uint64) bool
	Alarms  Alarms
	Logger  *zap.Logger
}

// Guard enforces one member's storage quota and disk reserve: it rejects writes and raises the
// NOSPACE alarm. It is safe for concurrent use.
type Guard struct {
	cfg Config
	log *zap.Logger
	// quota starts as Config.Quota and is changed by SetQuota.
	quota atomic.Int64
	// full means that a disk has less free space than the reserve.
	full atomic.Bool
	// headroom is how many more bytes may be written before the store's size must be measured again
	// and compared with the quota. Each write subtracts its size.
	headroom atomic.Int64
	// capacity is the current store size plus the free disk space above the reserve. Quota returns
	// it if no quota is set.
	capacity atomic.Int64

	mu struct {
		sync.Mutex
		// wasActive means that a NOSPACE alarm was active at the last check. cleared is when a
		// check found the alarm gone, and disarmed is when a client of this member disarmed it.
		wasActive         bool
		cleared, disarmed time.Time
		// smallest is the smallest store size that was measured since the alarm was cleared.
		smallest int64
	}
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

// New returns a guard that admits everything until Start.
func New(cfg Config) *Guard {
	g := &Guard{cfg: cfg, log: cfg.Logger}
	if g.log == nil {
		g.log = zap.NewNop()
	}
	g.ctx, g.cancel = context.WithCancel(context.Background())
	g.quota.Store(cfg.Quota)
	g.headroom.Store(max(cfg.Quota, 0))
	return g
}

// SetQuota changes the quota, effective from the next write.
func (g *Guard) SetQuota(bytes int64) {
	g.quota.Store(bytes)
	g.headroom.Store(0)
}

// Start runs the periodic checks in the background until Close.
func (g *Guard) Start() { g.wg.Go(func() { g.Watch(g.ctx) }) }

// Watch runs the periodic checks until ctx ends. It is a blocking alternative to Start, for a
// caller that needs the checks only while the store changes or an alarm is active.
func (g *Guard) Watch(ctx context.Context) {
	for range timeutil.Every(ctx, interval) {
		g.check()
	}
}

// Close stops the periodic checks.
func (g *Guard) Close() {
	g.cancel()
	g.wg.Wait()
}

// Grow admits a write of approximately the given size, or fails with etcd's ErrNoSpace.
func (g *Guard) Grow(ctx context.Context, bytes int) error {
	if g.diskStopsWrites() || g.alarmActive(kvdpb.Alarm_NO_SPACE) {
		return rpctypes.ErrGRPCNoSpace
	}
	if g.quota.Load() <= 0 || g.headroom.Add(int64(-bytes)) >= 0 {
		return nil
	}
	return g.enforceQuota(ctx, int64(bytes))
}

func (g *Guard) diskStopsWrites() bool {
	return g.full.Load() && g.cfg.Needed()
}

// Change returns etcd's ErrCorrupt while a CORRUPT alarm is active. Call it before a request that
// changes data or history.
func (g *Guard) Change() error {
	if g.alarmActive(kvdpb.Alarm_CORRUPT) {
		return rpctypes.ErrGRPCCorrupt
	}
	return nil
}

func (g *Guard) alarmActive(t kvdpb.Alarm_Type) bool {
	return slices.ContainsFunc(g.cfg.Alarms.ActiveAlarms(), func(a *kvdpb.Alarm) bool { return a.Type == t })
}

// Quota returns the store's size limit in bytes: the configured quota, or else what fits on the
// disk.
func (g *Guard) Quota() int64 {
	if g.quota.Load() > 0 {
		return g.quota.Load()
	}
	return g.capacity.Load()
}

// Cleared must be called after a client has disarmed an alarm, before the response is sent. It
// reclaims space and measures the store again, so that the client's next write is checked against
// the current size.
func (g *Guard) Cleared() {
	if g.quota.Load() <= 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.cfg.Reclaim()
	g.mu.wasActive = g.alarmActive(kvdpb.Alarm_NO_SPACE)
	g.mu.cleared, g.mu.disarmed = time.Time{}, time.Now()
	g.headroom.Store(g.quota.Load() - g.cfg.Size())
}

// enforceQuota measures the store again. If the write would exceed the quota, it raises the NOSPACE
// alarm and rejects the write.
func (g *Guard) enforceQuota(ctx context.Context, bytes int64) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.observeAlarmLocked() {
		return rpctypes.ErrGRPCNoSpace
	}
	if g.overLocked(bytes) {
		g.mu.wasActive = g.raise(ctx, kvdpb.Alarm_QUOTA) || g.mu.wasActive
		return rpctypes.ErrGRPCNoSpace
	}
	return nil
}

// observeAlarmLocked reports whether a NOSPACE alarm is active. If the alarm has just been cleared,
// it starts a grace period (clearGrace) in which this member raises no new quota alarm. It restarts
// the grace period while the store is above its quota but still shrinking.
func (g *Guard) observeAlarmLocked() (stands bool) {
	stands = g.alarmActive(kvdpb.Alarm_NO_SPACE)
	if gone := g.mu.wasActive && !stands; gone || time.Since(g.mu.cleared) < clearGrace {
		if size := g.cfg.Size(); gone || size < g.mu.smallest && size > g.quota.Load() {
			g.mu.cleared, g.mu.smallest = time.Now(), size
		}
	}
	g.mu.wasActive = stands
	return stands
}

// overLocked measures the store, and reports whether adding bytes would exceed the quota. It
// returns false for clearGrace after an alarm was cleared.
func (g *Guard) overLocked(bytes int64) bool {
	left := g.quota.Load() - g.cfg.Size()
	if left < bytes && !g.mu.wasActive && time.Since(g.mu.cleared) >= clearGrace {
		g.cfg.FreeGarbage()
		left = g.quota.Load() - g.cfg.Size()
	}
	g.headroom.Store(left - bytes)
	return left < bytes && time.Since(g.mu.cleared) >= clearGrace
}

// check runs one round of the periodic checks.
func (g *Guard) check() {
	if g.cfg.Disks != nil {
		g.checkDisks()
	}
	if g.quota.Load() <= 0 {
		return
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	stands := g.observeAlarmLocked()
	if stands || time.Since(g.mu.cleared) < clearGrace {
		g.cfg.Reclaim()
	}
	// As in etcd, do not raise the alarm again right after a client has disarmed it. The next write
	// that does not fit raises it.
	if g.overLocked(0) && !stands && time.Since(g.mu.disarmed) >= clearGrace {
		g.mu.wasActive = g.raise(g.ctx, kvdpb.Alarm_QUOTA)
	}
}

func (g *Guard) checkDisks() {
	disks, err := g.cfg.Disks()
	if err != nil {
		g.log.Warn("failed to check free disk space", zap.Error(err))
		return
	}
	full, capacity := g.full.Load(), int64(-1)
	short := false
	for _, d := range disks {
		reserve := g.reserve(d)
		if full {
			reserve += reserve / 4
		}
		short = short || d.Free < reserve
		if disk := max(d.Free-reserve, 0); capacity < 0 || disk < capacity {
			capacity = disk
		}
	}
	g.capacity.Store(max(capacity, 0) + g.cfg.Size())
	if short != full {
		g.full.Store(short)
		if short {
			g.log.Warn("the disk is nearly full: writes that need space continue only if other members can store them", zap.Any("disks", disks))
		} else {
			g.log.Info("disk space is available again", zap.Any("disks", disks))
		}
	}
	stands := false
	for _, a := range g.cfg.Alarms.ActiveAlarms() {
		switch {
		case a.Type != kvdpb.Alarm_NO_SPACE || a.Cause != kvdpb.Alarm_DISK:
		case a.Member == g.cfg.Member:
			stands = true
		case g.cfg.Removed(a.Member):
			// A removed member cannot clear its own alarm, which would block writes forever.
			g.clear(a)
		}
	}
	switch stops := g.diskStopsWrites(); {
	case stops && !stands:
		g.raise(g.ctx, kvdpb.Alarm_DISK)
	case !stops && stands:
		g.clear(g.alarm(kvdpb.Alarm_DISK))
	}
}

func (g *Guard) reserve(d Disk) int64 { return ReserveOf(d, g.cfg.Reserve) }

func (g *Guard) alarm(cause kvdpb.Alarm_Cause) *kvdpb.Alarm {
	return &kvdpb.Alarm{Member: g.cfg.Member, Type: kvdpb.Alarm_NO_SPACE, Cause: cause}
}

// raise raises the NOSPACE alarm and reports whether it succeeded. After a failure, the next check
// or write retries.
func (g *Guard) raise(ctx context.Context, cause kvdpb.Alarm_Cause) (stands bool) {
	ctx, cancel := context.WithTimeout(ctx, raiseTimeout)
	defer cancel()
	if err := g.cfg.Alarms.RaiseAlarm(ctx, g.alarm(cause)); err != nil {
		g.report("could not raise the alarm NOSPACE", err)
		return false
	}
	g.log.Warn("raised the alarm NOSPACE", zap.Stringer("cause", cause), zap.Int64("quota-bytes", g.quota.Load()), zap.Int64("size-bytes", g.cfg.Size()))
	return true
}

func (g *Guard) clear(a *kvdpb.Alarm) {
	ctx, cancel := context.WithTimeout(g.ctx, raiseTimeout)
	defer cancel()
	if err := g.cfg.Alarms.ClearAlarm(ctx, a, false); err != nil {
		g.report("could not clear the alarm NOSPACE", err)
		return
	}
	g.log.Info("cleared the alarm NOSPACE", zap.Stringer("cause", a.Cause), zap.String("member", fmt.Sprintf("%016x", a.Member)))
}

func (g *Guard) report(what string, err error) {
	if g.ctx.Err() == nil && !errors.Is(err, context.Canceled) {
		g.log.Warn(what, zap.Error(err))
	}
}

// Reserved is a disk and the space that the member keeps free on it.
type Reserved struct {
	Disk
	Reserve int64
}

// Disks returns the member's disks with their reserves.
func (g *Guard) Disks() ([]Reserved, error) {
	if g.cfg.Disks == nil {
		return nil, nil
	}
	disks, err := g.cfg.Disks()
	if err != nil {
		return nil, err
	}
	rooms := make([]Reserved, len(disks))
	for i, d := range disks {
		rooms[i] = Reserved{Disk: d, Reserve: g.reserve(d)}
	}
	return rooms, nil
}

// ReserveOf returns the space to keep free on a disk, for the given value of Config.Reserve.
func ReserveOf(d Disk, configured int64) int64 {
	if configured != 0 {
		return max(configured, 0)
	}
	return min(maxReserve, d.Total/reserveShare)
}
