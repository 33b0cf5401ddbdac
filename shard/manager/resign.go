package manager

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/kvd-io/kvd/internal/eventlog"
	"github.com/kvd-io/kvd/proto/kvdpb"
	"github.com/kvd-io/kvd/shard"
)

// Fitness reports which members are able to own shards. No method may block. The implementation
// must wake the manager periodically while this member is impaired, and whenever it learns
// something new about another member.
type Fitness interface {
	// Impaired reports whether this member should give its shards away, for example because it
	// cannot reach the sequencer or has a slow disk.
	Impaired() bool
	// Relieves reports whether another member would be a better owner than this impaired member.
	Relieves(member uint64) bool
	// Accepts reports whether a planned hand-over to another member may proceed.
	Accepts(member uint64) bool
}

// resign transfers the raft leadership of a shard away from this member, which is impaired (see
// [Fitness]). It returns false if no other member would be a better owner.
func (m *Manager) resign(r *shard.Replica, d *kvdpb.Descriptor) bool {
	successors := slices.DeleteFunc(m.successors(d), func(h *kvdpb.Replica) bool {
		return m.placement.Corrupt(d.Shard, h.Member) || !m.cfg.Fitness.Relieves(h.Member)
	})
	if len(successors) == 0 {
		return false
	}
	if time.Now().Before(m.remembered(d.Shard).resignAgain) {
		return true
	}
	// Prefer the member that should own the shard ([Manager.home]). Otherwise prefer the member
	// with the lowest ID, because the sequencer also moves to that member.
	home, _ := m.home(d)
	rank := func(h *kvdpb.Replica) uint64 {
		if h.Member == home {
			return 0
		}
		return h.Member
	}
	slices.SortFunc(successors, func(a, b *kvdpb.Replica) int { return cmp.Compare(rank(a), rank(b)) })
	cause := cmp.Or(m.cfg.Impairment(), "was briefly impaired")
	m.runner.background(d.Shard, func(ctx context.Context) {
		defer m.note(d.Shard, func(r *record) { r.resignAgain = time.Now().Add(m.cfg.scaled(handOverFirst)) })
		for _, to := range successors {
			if m.peers.reportsDamage(ctx, d.Shard, to.Member) || m.peers.query(ctx, r, to) != caughtUp {
				continue
			}
			err := r.Resign(ctx, to.Replica)
			m.cfg.Events.Record(eventlog.Finished(fmt.Sprintf("transfer shard %d to %s", d.Shard, m.cfg.Events.Name(to.Member)),
				m.cfg.Events.Name(m.cfg.Member)+" "+cause, err, d.Shard))
			if err != nil {
				m.log.Warn("could not give up a shard", zap.Uint64("shard", d.Shard), zap.Error(err))
				continue
			}
			m.log.Warn("gave up a shard because this member is impaired",
				zap.Uint64("shard", d.Shard), zap.Uint64("member", to.Member), zap.String("cause", cause))
			return
		}
	})
	return true
}
