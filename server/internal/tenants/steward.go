package tenants

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// stewardEvery is how often the seats are looked at while there are tenants. After a look that has
// found nothing to do there is lookLasts more for each tenant.
const (
	stewardEvery = 250 * time.Millisecond
	lookLasts    = time.Millisecond
)

// steward changes records by itself, while this host is the first cluster's sequencer.
type steward struct{ cfg *Config }

func (s *steward) run(ctx context.Context) {
	for {
		changed, again := s.cfg.First.Changed(), (<-chan time.Time)(nil)
		if v := s.cfg.First.View(); len(v.Tenants()) > 0 && s.cfg.First.Serving() {
			next := stewardEvery
			if !s.step(ctx, v) {
				next += time.Duration(len(v.Tenants())) * lookLasts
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

// step takes one look, and tells whether there was something to do. What somebody else was quicker
// with is decided anew at the next one.
func (s *steward) step(ctx context.Context, v *clusterstate.View) bool {
	for _, t := range v.Tenants() {
		if t.State != kvdpb.Tenant_SERVING && time.Now().Unix() >= t.PurgeUnix {
			s.propose(ctx, drop(t), "purged a tenant whose time was over", zap.String("tenant", t.Name), zap.Uint32("number", t.Number))
			return true
		}
	}
	next := s.cfg.plan(v).Decide(clusterstate.OrDefault(v.Settings.BalanceReplicas, true))
	if len(next) > 0 {
		s.propose(ctx, put(next...), "seats of tenants begin to change", zap.Int("tenants", len(next)), zap.String("first", next[0].Name))
	}
	return len(next) > 0
}

func (s *steward) propose(ctx context.Context, c *kvdpb.ChangeTenants, done string, fields ...zap.Field) {
	ctx, cancel := context.WithTimeout(ctx, changeTimeout)
	defer cancel()
	if _, err := s.cfg.First.Update(ctx, clusterstate.Command(c)); err != nil {
		s.cfg.Logger.Debug("records of tenants were not changed", zap.Error(err))
		return
	}
	s.cfg.Logger.Info(done, fields...)
}
