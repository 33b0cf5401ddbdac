package tenant

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/internal/replication"
	"github.com/kvd-io/kvd/internal/timeutil"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// purgeGrace is how long a tenant must have been past its purge time before it is purged. It is
// measured with the monotonic clock, so a wall clock that is wrong for a shorter time destroys no
// data.
const purgeGrace = 6 * time.Hour

// purger purges expired tenants and hopeless restores. The host cluster's scheduler calls it, and
// only while this host is the sequencer.
type purger struct {
	cfg    *Config
	survey *survey
	// overdue holds the numbers of the tenants whose retention has ended by this host's wall clock.
	overdue timeutil.DebounceSet[uint32]
}

// purgeNext purges one tenant, and reports whether there was any to purge.
func (p *purger) purgeNext(ctx context.Context, v *clusterstate.View) bool {
	for _, t := range v.Tenants() {
		if holdsRemovedHost(v, t) {
			p.purge(ctx, t, "canceled the restore of a tenant because one of its hosts was removed", "a host was removed during its restore")
			return true
		}
	}
	if expired := p.expired(v.Tenants(), time.Now(), time.Now().Unix()); len(expired) > 0 {
		clocks := p.survey.facts(ctx)
		for _, t := range expired {
			if majorityOfClocksPassed(clocks, len(v.Members), t.PurgeUnix) {
				p.purge(ctx, t, "purged a tenant at the end of its retention period", "its retention period has ended")
				return true
			}
		}
	}
	return false
}

// expired returns the tenants that have been past their purge time for purgeGrace without
// interruption.
func (p *purger) expired(tenants []*kvdpb.Tenant, now time.Time, wallUnix int64) []*kvdpb.Tenant {
	var overdue []*kvdpb.Tenant
	var numbers []uint32
	for _, t := range tenants {
		if t.State != kvdpb.Tenant_SERVING && wallUnix >= t.PurgeUnix {
			overdue, numbers = append(overdue, t), append(numbers, t.Number)
		}
	}
	p.overdue.Observe(now, numbers)
	return slices.DeleteFunc(overdue, func(t *kvdpb.Tenant) bool { return p.overdue.Age(now, t.Number) < purgeGrace })
}

// majorityOfClocksPassed reports whether the wall clocks of a majority of the hosts have reached a
// time.
func majorityOfClocksPassed(responses []*kvdpb.HostFacts, hosts int, unix int64) bool {
	passed := 0
	for _, h := range responses {
		if h.NowUnix >= unix {
			passed++
		}
	}
	return replication.IsQuorum(passed, hosts)
}

// holdsRemovedHost reports whether tenant t is still being restored and has a member on a host that
// was removed. The purger cancels such a restore, because a member of an unfinished restore
// cannot be moved. The removed host would otherwise keep its vote for as long as the tenant exists.
func holdsRemovedHost(v *clusterstate.View, t *kvdpb.Tenant) bool {
	return t.State == kvdpb.Tenant_RESTORING &&
		slices.ContainsFunc(t.Seats, func(s *kvdpb.Seat) bool { return v.Member(s.Host) == nil })
}

// purge proposes to drop a tenant. If a concurrent change makes the proposal stale, the next call
// of purgeNext decides again.
func (p *purger) purge(ctx context.Context, t *kvdpb.Tenant, message, reason string) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	_, err := p.cfg.HostCluster.Update(ctx, clusterstate.Command(drop(t)))
	if err == nil {
		p.cfg.Logger.Info(message, zap.String("tenant", t.Name), zap.Uint32("number", t.Number))
	} else {
		p.cfg.Logger.Debug("failed to change tenant records", zap.Error(err))
		err = cmp.Or(ctx.Err(), err)
	}
	if err == nil || errors.Is(err, context.DeadlineExceeded) { // a proposal that timed out may commit
		p.cfg.Events.Record(eventlog.Finished("purge "+eventlog.Tenant(t), reason, err))
	}
}
