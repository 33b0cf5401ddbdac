package integrity

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/kvd-io/kvd/internal/pressure"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

const (
	// DefaultPeriod is how often each shard is compared if no period is configured.
	DefaultPeriod = 10 * time.Minute
	// compareTimeout limits the comparison of one part of a shard. A replica may lag.
	compareTimeout = 2 * time.Minute
	// raiseTimeout limits one attempt to raise an alarm.
	raiseTimeout = 10 * time.Second
)

// checkPace applies unless a period is configured.
var checkPace = pressure.Pace{Idle: 0.02}

// Replicas are this member's replicas.
type Replicas interface {
	// Replica returns the replica of a shard.
	Replica(shard uint64) (*shard.Replica, bool)
	// Each calls fn with each replica until it returns false.
	Each(fn func(*shard.Replica) bool)
}

// Alarms raises cluster-wide alarms.
type Alarms interface {
	RaiseAlarm(ctx context.Context, a *kvdpb.Alarm) error
	ActiveAlarms() []*kvdpb.Alarm
}

// Placement is a replica of the placement group. *placement.Node implements it.
type Placement interface {
	// Serving reports whether this member owns the group.
	Serving() bool
	Members() []*kvdpb.Member
	// StateIndexes returns the Raft indexes at which this replica can still hash the cluster state.
	// StateHash picks the highest of the given indexes at which it can do so, and returns that
	// index and the hash. The index is 0 if there is none.
	StateIndexes() []uint64
	StateHash(indexes []uint64) (index, hash uint64, err error)
}

// Config configures a Checker.
type Config struct {
	Member   uint64
	Replicas Replicas
	// Descriptor returns a shard's newest descriptor, or nil if the shard is unknown.
	Descriptor func(shard uint64) *kvdpb.Descriptor
	// Live returns the newest descriptors of all live shards.
	Live func() []*kvdpb.Descriptor
	// Conn connects to a member's peer port.
	Conn   func(member uint64) (grpc.ClientConnInterface, error)
	Alarms Alarms
	// Compacted returns the revision from which all replicas hash their history. If it returns 0,
	// each replica starts at its own compaction revision.
	Compacted func() int64
	// Placement is this member's replica of the placement group.
	Placement Placement
	// Period is how often each shard is compared. 0 means DefaultPeriod, with additional pauses in
	// proportion to the duration of each comparison.
	Period time.Duration
	Logger *zap.Logger
}

// Checker periodically compares the replicas of the shards that this member owns, to detect
// corruption. It runs until it is closed.
type Checker struct {
	cfg    Config
	log    *zap.Logger
	paced  bool
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup

	// open is openReplica, except in tests.
	open func(context.Context, *kvdpb.HashCall) (snapshot, error)

	compared, differed atomic.Uint64
	failures           failures
}

// New returns a checker that does nothing until Start.
func New(cfg Config) *Checker {
	c := &Checker{cfg: cfg, log: cfg.Logger, paced: cfg.Period <= 0}
	c.open, c.failures.shards = c.openReplica, map[uint64]streak{}
	if c.paced {
		c.cfg.Period = DefaultPeriod
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// Start starts the periodic checks.
func (c *Checker) Start() { c.wg.Go(c.run) }

// Close stops the checks and waits for them to finish.
func (c *Checker) Close() {
	c.cancel()
	c.wg.Wait()
}

// Stats are counts since the member started.
type Stats struct {
	// Compared counts the comparisons in which at least one other replica took part. Differed
	// counts the comparisons that found a difference.
	Compared, Differed uint64
}

// Stats returns the checker's counts.
func (c *Checker) Stats() Stats {
	return Stats{Compared: c.compared.Load(), Differed: c.differed.Load()}
}

func (c *Checker) run() {
	// Delay the first round, because members are busy right after a start.
	if !timeutil.Sleep(c.ctx, c.cfg.Period/10) {
		return
	}
	for {
		began := time.Now()
		if c.cfg.Placement.Serving() {
			c.checkState()
			if c.paced && !checkPace.Wait(c.ctx, time.Since(began)) {
				return
			}
		}
		owned := c.owned()
		c.failures.keep(owned)
		for _, id := range owned {
			c.check(id)
			if c.ctx.Err() != nil {
				return
			}
		}
		if !timeutil.Sleep(c.ctx, max(c.cfg.Period-time.Since(began), c.cfg.Period/10)) {
			return
		}
	}
}

// owned lists the shards that this member owns.
func (c *Checker) owned() (ids []uint64) {
	c.cfg.Replicas.Each(func(r *shard.Replica) bool {
		if d := r.Descriptor(); d != nil && r.Serving() {
			ids = append(ids, d.GetShard())
		}
		return true
	})
	return ids
}

// check compares the replicas of a shard. It raises the CORRUPT alarm for each member whose replica
// has diverged in two consecutive comparisons and has not been replaced since.
func (c *Checker) check(id uint64) {
	p := c.newPass(id)
	for more := true; more; more = p.next() {
		start := time.Now()
		diverged := c.confirmAndRaise(p.compare, func(member uint64, first *comparison) bool { return c.sameReplica(id, member, first) })
		if c.ctx.Err() != nil || c.paced && !checkPace.Wait(c.ctx, time.Since(start)) {
			return
		}
		if diverged {
			break // The local replica may be the faulty one, and must not judge further parts.
		}
	}
	level := zap.DebugLevel
	if c.failures.record(id, p.err, time.Now()) {
		level = zap.WarnLevel
	}
	if p.err != nil {
		c.log.Log(level, "the corruption check of a shard did not finish", zap.Uint64("shard", id), zap.Error(p.err))
	}
}

// confirmAndRaise raises the CORRUPT alarm for each member that has diverged in two consecutive
// comparisons. sameReplica reports whether the member still has the replica that was compared.
func (c *Checker) confirmAndRaise(compare func(context.Context) *comparison, sameReplica func(member uint64, first *comparison) bool) (diverged bool) {
	bounded := func() *comparison {
		ctx, cancel := context.WithTimeout(c.ctx, compareTimeout)
		defer cancel()
		return compare(ctx)
	}
	first := bounded()
	if first == nil || len(first.wrong()) == 0 {
		return false
	}
	second := bounded()
	if second == nil {
		return false
	}
	again := second.wrong()
	for member := range first.wrong() {
		if again[member] && sameReplica(member, first) {
			diverged = true
			c.differed.Add(1)
			c.raise(member, second)
		}
	}
	return diverged
}

// sameReplica reports whether a member still has the replica that was compared. A rebuilt replica
// has a new ID.
func (c *Checker) sameReplica(id, member uint64, found *comparison) bool {
	for _, r := range c.cfg.Descriptor(id).GetReplicas() {
		if r.Member == member {
			return r.Replica == found.ids[member]
		}
	}
	return false
}

func (c *Checker) raise(member uint64, found *comparison) {
	shards, what := []uint64{found.shard}, "the data of a replica differs from that of the others"
	if found.shard == placementGroup {
		// An alarm's Shards field lists the replicas to rebuild. Leave it empty, because a
		// placement group replica cannot be rebuilt; its whole member must be replaced.
		shards, what = nil, "a member's replica of the placement group differs from that of the others: remove the member and add it again"
	}
	for _, a := range c.cfg.Alarms.ActiveAlarms() {
		told := slices.Contains(a.Shards, found.shard) || (len(shards) == 0 && len(a.Shards) == 0)
		if a.Member == member && a.Type == kvdpb.Alarm_CORRUPT && a.Cause == kvdpb.Alarm_CHECK && told {
			return
		}
	}
	c.log.Error(what,
		zap.Uint64("shard", found.shard), zap.String("member-id", hex(member)), zap.Int64("revision", found.revision),
		zap.Any("hashes", found.show()))
	ctx, cancel := context.WithTimeout(c.ctx, raiseTimeout)
	defer cancel()
	err := c.cfg.Alarms.RaiseAlarm(ctx, &kvdpb.Alarm{Member: member, Type: kvdpb.Alarm_CORRUPT, Cause: kvdpb.Alarm_CHECK, Shards: shards})
	if err != nil {
		// The next periodic check tries again.
		c.log.Warn("could not raise the alarm CORRUPT", zap.Error(err))
	}
}

// uncheckedAfter is how long a shard's checks must keep failing before that is reported. A single
// failure is normal during a restart, a split or a move.
const uncheckedAfter = 30 * time.Minute

// failures tracks the shards whose latest checks did not cover every part of every replica.
type failures struct {
	mu     sync.Mutex
	shards map[uint64]streak
}

// streak holds the times of the first and the last of consecutive failed checks.
type streak struct{ first, last time.Time }

func (s streak) lasting() bool { return s.last.Sub(s.first) >= uncheckedAfter }

// record notes the result of a shard's check, and reports whether its checks keep failing.
func (f *failures) record(shard uint64, err error, now time.Time) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if err == nil {
		delete(f.shards, shard)
		return false
	}
	s, ok := f.shards[shard]
	s.last = now
	if !ok {
		s.first = now
	}
	f.shards[shard] = s
	return s.lasting()
}

// keep forgets all shards but the given ones.
func (f *failures) keep(shards []uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.shards, func(id uint64, _ streak) bool { return !slices.Contains(shards, id) })
}

// Unchecked returns the shards whose checks on this member have failed to finish for at least 30
// minutes, in ascending order. The log has the reasons.
func (c *Checker) Unchecked() (shards []uint64) {
	c.failures.mu.Lock()
	defer c.failures.mu.Unlock()
	for id, s := range c.failures.shards {
		if s.lasting() {
			shards = append(shards, id)
		}
	}
	slices.Sort(shards)
	return shards
}
