package server

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/timeutil"
)

const (
	// promoteRetry is how often a learner asks to be promoted.
	promoteRetry = 250 * time.Millisecond
	// promoteTimeout limits one promotion request.
	promoteTimeout = 30 * time.Second
)

// promoteWhenReady asks the cluster to promote this member to a voter. It is used after --join.
func (m *Member) promoteWhenReady(ctx context.Context) {
	c := m.cluster
	for {
		if me := c.Placement.View().Member(c.Identity.Member); !me.GetLearner() && !me.GetPromoting() {
			return
		}
		attempt, cancel := context.WithTimeout(ctx, promoteTimeout)
		_, err := c.Membership.PromoteMember(attempt, c.Identity.Member)
		cancel()
		if err == nil {
			c.AuditOwnChange("MemberPromote", c.Identity.Member)
			c.Log.Info("this member is now a voter")
			return
		}
		c.Log.Debug("not a voter yet", zap.Error(err))
		if !timeutil.Sleep(ctx, promoteRetry) {
			return
		}
	}
}
