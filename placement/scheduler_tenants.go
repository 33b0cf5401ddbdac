package placement

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/store/scheduler"
	"github.com/kvd-io/kvd/placement/clusterstate"
	"github.com/kvd-io/kvd/proto/kvdpb"
)

// MoveTenants starts the changes of tenant members that the cluster state v needs, and reports
// whether it needs any. It plans on the caller's goroutine, so that many tenants do not delay the
// repair of a shard. It starts nothing unless this member is the sequencer.
func (n *Node) MoveTenants(ctx context.Context, v *clusterstate.View) bool {
	records, ops := scheduler.MoveTenants(n.Snapshot(v))
	if len(records) == 0 {
		return false
	}
	_ = n.scheduler.call(ctx, func() { n.scheduler.moveTenants(records, ops) }) // the next leader plans again
	return true
}

// moveTenants proposes the tenants' next records, and adds their operations to the table.
func (s *schedulerLoop) moveTenants(records []*kvdpb.Tenant, ops []*scheduler.Operation) {
	for _, op := range ops {
		s.hold(op)
	}
	ctx, cancel := context.WithTimeout(s.ctx, 2*s.cfg.Election)
	defer cancel()
	res, repeated, err := s.updates.update(ctx, clusterstate.Command(&kvdpb.ChangeTenants{Put: records}))
	if err != nil && res != nil && !repeated {
		// The decision was based on an outdated cluster state. The caller repeats it.
		s.log.Debug("placement: a change of tenant members was not begun", zap.Error(err))
		for _, op := range ops {
			s.release(op)
		}
		return
	}
	if err == nil {
		s.log.Info("moving tenant members", zap.Int("tenants", len(records)), zap.String("first", records[0].Name))
	} else {
		err = context.DeadlineExceeded // the command may have been applied
	}
	s.core.ReportTenants(ops, err, time.Since(s.began))
	s.recordEnded()
}
