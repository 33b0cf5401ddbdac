package server

import (
	"context"
	"time"

	"go.uber.org/zap"
)

// voteRetry is how often a learner asks whether it may vote.
const voteRetry = time.Second

// promoteTimeout limits one promotion request.
const promoteTimeout = 5 * time.Second

// voteWhenReady has the cluster make a voter of this member, which came by itself.
func (m *Member) voteWhenReady(ctx context.Context) {
	for m.mustWait(ctx) {
		select {
		case <-time.After(voteRetry):
		case <-ctx.Done():
			return
		}
	}
}

// mustWait asks whether this learner may vote, and tells whether to ask again.
func (m *Member) mustWait(ctx context.Context) bool {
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
