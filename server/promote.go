package server

import (
	"context"
	"time"

	"go.uber.org/zap"
)

// promoteRetry is how often a learner asks to be promoted.
const promoteRetry = time.Second

// promoteTimeout limits one promotion request.
const promoteTimeout = 5 * time.Second

// promoteWhenReady has the cluster promote this member, which joined with --join, to a voter.
func (m *Member) promoteWhenReady(ctx context.Context) {
	for m.tryPromote(ctx) {
		select {
		case <-time.After(promoteRetry):
		case <-ctx.Done():
			return
		}
	}
}

// tryPromote asks for this learner's promotion, and reports whether to ask again.
func (m *Member) tryPromote(ctx context.Context) (retry bool) {
	me := m.cluster.Placement.View().Member(m.host.Identity.Member)
	if me == nil || !me.Learner {
		return false
	}
	asking, cancel := context.WithTimeout(ctx, promoteTimeout)
	defer cancel()
	_, err := m.cluster.Membership.PromoteMember(asking, m.host.Identity.Member)
	if err != nil {
		m.host.Log.Debug("not a voter yet", zap.Error(err))
		return true
	}
	m.host.Log.Info("this member is now a voter")
	return false
}
