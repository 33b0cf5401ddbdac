package node

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/base/debounce"
	"github.com/kvd-io/kvd/internal/store/eventlog"
	"github.com/kvd-io/kvd/internal/store/replication"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// scheduleInterval is the pause between scheduling rounds. After a round with nothing to do, the
// pause grows by idleIntervalPerTenant for each tenant.
const (
	scheduleInterval      = 250 * time.Millisecond
	idleIntervalPerTenant = time.Millisecond
)

// purgeGrace is how long a tenant must have been past its purge time before it is purged. It is
// measured with the monotonic clock, so a wall clock that is wrong for a shorter time destroys no
// data.
const purgeGrace = 6 * time.Hour

// scheduler moves tenant members between hosts and purges expired tenants. It is active only while
// this host is the sequencer of the host cluster.
type scheduler struct {
	cfg    *Config
	survey *survey
	// overdue holds the numbers of the tenants whose retention has ended by this host's wall clock.
	overdue debounce.Set[uint32]
}

func (s *scheduler) run(ctx context.Context) {
	for {
		changed, again := s.cfg.HostCluster.Changed(), (<-chan time.Time)(nil)
		if v := s.cfg.HostCluster.View(); len(v.Tenants()) > 0 && s.cfg.HostCluster.Serving() {
			next := scheduleInterval
			if !s.step(ctx, v) {
				next += time.Duration(len(v.Tenants())) * idleIntervalPerTenant
			}
			changed, again = nil, time.After(next)
		}
		select {
		case <-ctx.Done():
			return
		case <-changed:
		case <-again:
		}
	}
}

// step makes one scheduling decision (a purge, or moves of tenant members) and reports whether
// there was anything to do. If a concurrent change makes its proposal stale, the next call decides
// again.
func (s *scheduler) step(ctx context.Context, v *clusterstate.View) bool {
	purge := func(t *kvdpb.Tenant, message, reason string) bool {
		if err := s.propose(ctx, drop(t), message, zap.String("tenant", t.Name), zap.Uint32("number", t.Number)); mayCommit(err) {
			s.cfg.Events.Record(eventlog.Finished("purge "+eventlog.Tenant(t), reason, err))
		}
		return true
	}
	for _, t := range v.Tenants() {
		if holdsRemovedHost(v, t) {
			return purge(t, "canceled the restore of a tenant because one of its hosts was removed", "a host was removed during its restore")
		}
	}
	if expired := s.expired(v.Tenants(), time.Now(), time.Now().Unix()); len(expired) > 0 {
		clocks := s.survey.facts(ctx)
		for _, t := range expired {
			if majorityOfClocksPassed(clocks, len(v.Members), t.PurgeUnix) {
				return purge(t, "purged a tenant at the end of its retention period", "its retention period has ended")
			}
		}
	}
	return s.cfg.HostCluster.MoveTenants(ctx, v)
}

// mayCommit reports whether a proposal has succeeded or timed out.
func mayCommit(err error) bool { return err == nil || errors.Is(err, context.DeadlineExceeded) }

// expired returns the tenants that have been past their purge time for purgeGrace without
// interruption.
func (s *scheduler) expired(tenants []*kvdpb.Tenant, now time.Time, wallUnix int64) []*kvdpb.Tenant {
	var overdue []*kvdpb.Tenant
	var numbers []uint32
	for _, t := range tenants {
		if t.State != kvdpb.Tenant_SERVING && wallUnix >= t.PurgeUnix {
			overdue, numbers = append(overdue, t), append(numbers, t.Number)
		}
	}
	s.overdue.Observe(now, numbers)
	return slices.DeleteFunc(overdue, func(t *kvdpb.Tenant) bool { return s.overdue.Age(now, t.Number) < purgeGrace })
}

// majorityOfClocksPassed reports whether the wall clocks of a majority of the hosts have reached a
// time.
func majorityOfClocksPassed(answered []*kvdpb.HostFacts, hosts int, unix int64) bool {
	passed := 0
	for _, h := range answered {
		if h.NowUnix >= unix {
			passed++
		}
	}
	return replication.IsQuorum(passed, hosts)
}

// holdsRemovedHost reports whether tenant t is still being restored and has a member on a host that
// was removed. The scheduler cancels such a restore, because a member of an unfinished restore
// cannot be moved. The removed host would otherwise keep its vote for as long as the tenant exists.
func holdsRemovedHost(v *clusterstate.View, t *kvdpb.Tenant) bool {
	return t.State == kvdpb.Tenant_RESTORING &&
		slices.ContainsFunc(t.Seats, func(s *kvdpb.Seat) bool { return v.Member(s.Host) == nil })
}

func (s *scheduler) propose(ctx context.Context, c *kvdpb.ChangeTenants, done string, fields ...zap.Field) error {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if _, err := s.cfg.HostCluster.Update(ctx, clusterstate.Command(c)); err != nil {
		s.cfg.Logger.Debug("failed to change tenant records", zap.Error(err))
		return cmp.Or(ctx.Err(), err)
	}
	s.cfg.Logger.Info(done, fields...)
	return nil
}
